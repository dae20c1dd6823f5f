//! An HTTP request at a gateway, in the order of the proxy's `gateway/request`.

use std::ops::ControlFlow;
use std::sync::Arc;

use http::Method;
use http::header::HOST;
use proxy_rules::coverage::RulePosition;
use proxy_rules::edge::forwarded::{ForwardedHeaders, TrustedProxies};
use proxy_rules::edge::selection::{MatchingHosts, select_route};
use proxy_rules::edge::{host, path};
use proxy_rules::failure::Failure;
use proxy_rules::filter::FORWARDED_FOR;
use proxy_rules::redirect::ListenerOrigin;
use proxy_rules::snapshot::{Gateway, GatewayPolicy, Route, VirtualHost};

use super::Edge;
use super::http_policy::forget_added_headers;
use crate::cause::Cause;
use crate::probe::Probe;
use crate::walk::Walk;
use crate::walk::route::Routed;
use crate::walk::trace::Branch;
use controller_model::Kind;

impl Walk<'_, '_> {
    pub(super) fn serve_request(&mut self, mut branch: Branch, edge: Edge<'_>, probe: &Probe) {
        let requested = branch.head.as_ref().and_then(|it| it.headers.get(HOST));
        let Some(host) = requested.and_then(|it| host::normalize(it.as_bytes())) else {
            return self.trace.fail(
                &branch,
                Failure::BadRequest,
                &edge.cause(),
                "the host is invalid",
            );
        };
        let served = self
            .configs
            .gateway_for(edge.sender.view, &edge.gateway.name, &host.name);
        let port = served.as_ref().and_then(|it| it.gateway.port(edge.port));
        let Some((served, listener)) = served
            .as_ref()
            .zip(port.and_then(|it| it.listener(&host.name)))
        else {
            let requested = Probe {
                host: host.name.to_string(),
                ..probe.clone()
            };
            self.list_nearest_listener(&branch, &edge.gateway.name, &requested);
            return self.trace.fail(
                &branch,
                Failure::NoRoute,
                &edge.cause(),
                "no listener has the host",
            );
        };
        if probe.is_tls && listener.id != edge.listener.id {
            return self.trace.fail(
                &branch,
                Failure::Misdirected,
                &edge.cause(),
                "the host has another listener than the server name",
            );
        }
        let mut edge = Edge { listener, ..edge };
        self.introduce_listener(&branch, &edge);
        if normalize(&mut branch, &mut edge, &served.gateway, &host).is_none() {
            return self.trace.fail(
                &branch,
                Failure::BadRequest,
                &edge.cause(),
                "a gateway rejects this method or path",
            );
        }
        if listener.policy.as_ref().is_some_and(|it| {
            self.admit_at_edge(&mut branch, &edge, it, &edge.gateway)
                .is_break()
        }) {
            return;
        }
        let mut hosts = Vec::new();
        served.find_virtual_host(listener, &host.name, |it| {
            hosts.push(Arc::clone(it));
            None::<()>
        });
        let hosts = MatchingHosts {
            hosts: &hosts,
            listener: listener.hostname.as_deref().unwrap_or_default(),
            host: &host.name,
        };
        self.select(branch, &edge, &hosts);
    }

    fn select(
        &mut self,
        mut branch: Branch,
        edge: &Edge<'_>,
        hosts: &MatchingHosts<'_, '_, VirtualHost>,
    ) {
        let Some(head) = branch.head.clone() else {
            return;
        };
        let selected = select_route(hosts.hosts, &head);
        if selected == Err(Failure::BadRequest) {
            let text = "a server could read the path as that of another route";
            return self
                .trace
                .fail(&branch, Failure::BadRequest, &edge.cause(), text);
        }
        let all = hosts.hosts.iter().enumerate().flat_map(|(position, host)| {
            let routes = host.routes.routes.iter().enumerate();
            routes.map(move |(index, route)| ((position, index), route))
        });
        // The rule of an Ingress may match only the decoded path.
        let decoded = all.clone().find(|(position, route)| {
            selected.as_ref() == Ok(position) && !route.matches.path.matches(head.uri.path())
        });
        let possible = match decoded {
            Some((position, _)) => vec![(position, true)],
            None => self.possible_routes(&branch, &head, all),
        };
        for (position, is_certain) in possible {
            let host = &hosts.hosts[position.0];
            let route = &host.routes.routes[position.1];
            let scope = host.scopes.get(position.1).and_then(Option::as_ref);
            let mut kinds = [Kind::HttpRoute, Kind::GrpcRoute];
            kinds.rotate_left(usize::from(scope.is_some_and(|it| it.is_grpc)));
            let routed = Routed {
                route,
                cause: Cause::route(&edge.sender.mesh, &kinds, &route.name),
                parent: None,
                origin: Some(ListenerOrigin::new(
                    edge.port,
                    edge.listener.protocol.terminates_tls(),
                )),
            };
            if is_certain {
                self.note_call(&branch, edge, &route.name, route.backends());
            }
            if let Some(mut taken) = self.enter_route(&mut branch, &routed.cause, is_certain)
                && self
                    .protect(&mut taken, edge, (hosts, position), &routed)
                    .is_continue()
            {
                self.apply_route(taken, &edge.sender, &routed);
            }
            if is_certain {
                return;
            }
        }
        self.list_nearest_route(&branch, edge, hosts.host);
        let text = format!(
            "no route of the listener {} matches the host and the request; a route that it does not admit says so in its status",
            edge.listener.id
        );
        self.trace
            .fail(&branch, Failure::NoRoute, &edge.cause(), text);
    }

    /// Applies the policies of a route, then the checks, with the `HTTPPolicy` around those.
    fn protect(
        &mut self,
        branch: &mut Branch,
        edge: &Edge<'_>,
        (hosts, position): (&MatchingHosts<'_, '_, VirtualHost>, RulePosition),
        routed: &Routed<'_>,
    ) -> ControlFlow<()> {
        let target = routed.cause.object.as_ref().unwrap_or(&edge.gateway);
        let policies = branch
            .head
            .as_ref()
            .map(|head| hosts.policies(position, head))
            .unwrap_or_default();
        self.remove_forged_headers(branch, edge, routed.route, &policies);
        for policy in &policies {
            self.admit_at_edge(branch, edge, policy, target)?;
        }
        let of_route = hosts.hosts[position.0]
            .http_policies
            .get(position.1)
            .and_then(Option::as_deref);
        let settings = [
            (of_route, target),
            (edge.listener.http_policy.as_deref(), &edge.gateway),
        ];
        let settings = Vec::from_iter(
            settings
                .into_iter()
                .filter_map(|(policy, target)| Some((policy?, target))),
        );
        forget_added_headers(branch, &settings);
        self.limit_request(branch, edge, &settings)?;
        self.answer_preflight(branch, edge, &settings)?;
        if !branch
            .head
            .as_ref()
            .is_some_and(|head| routed.route.precedes_login(head))
        {
            let of_listener = edge.listener.policy.iter().map(|it| (it, &edge.gateway));
            let all = of_listener.chain(policies.into_iter().map(|it| (it, target)));
            let visible: Vec<&Arc<GatewayPolicy>> = all
                .filter(|(it, target)| !self.hides_policy(it, target))
                .map(|(it, _)| it)
                .collect();
            let mut checks = Vec::new();
            for check in visible.iter().flat_map(|it| &it.access.auth_checks) {
                if !checks.contains(&check) {
                    checks.push(check);
                }
            }
            self.check(branch, checks.into_iter(), &edge.site(&Vec::new))?;
        }
        self.respond_by_policy(branch, edge, &settings, routed)?;
        self.rewrite(branch, edge, &settings, routed.route)
    }

    /// Removes the headers that claims or authorizers set for the route's backends on any rule.
    fn remove_forged_headers(
        &mut self,
        branch: &mut Branch,
        edge: &Edge<'_>,
        route: &Route,
        policies: &[&Arc<GatewayPolicy>],
    ) {
        // The search reads every route of the Gateway, so skip it if the client sent no header.
        let Some(head) = branch.head.as_mut().filter(|_| edge.has_headers) else {
            return;
        };
        let of_listener = edge.listener.policy.as_ref();
        let verified_by = of_listener.and_then(|policy| policy.access.jwt.as_deref());
        let all = of_listener.into_iter().chain(policies.iter().copied());
        let checks =
            Vec::from_iter(all.flat_map(|policy| policy.access.auth_checks.iter().cloned()));
        self.configs
            .trusted_headers(edge.sender.view, &edge.gateway.name)
            .remove_forged(route, verified_by, &checks, &mut head.headers);
    }
}

/// Sets the forwarding headers, and normalizes the target. Returns `None` if it is invalid.
fn normalize(
    branch: &mut Branch,
    edge: &mut Edge<'_>,
    gateway: &Gateway,
    host: &host::NormalizedHost,
) -> Option<()> {
    let head = branch.head.as_mut()?;
    let origin = ListenerOrigin::new(edge.port, edge.listener.protocol.terminates_tls());
    let trusted = TrustedProxies {
        hops: gateway.edge.trusted_hops,
        networks: &gateway.trusted_networks,
    };
    let is_trusting = trusted.hops > 0 || !trusted.networks.is_empty();
    let unknowns = &mut branch.unknowns;
    let may_be_forwarded = is_trusting && unknowns.has_header(head, FORWARDED_FOR.as_str());
    if let Some(reported) =
        ForwardedHeaders::new(edge.address, origin, &host.header).apply(&mut head.headers, trusted)
    {
        unknowns.address &= reported.address == edge.address;
        edge.address = reported.address;
        head.extensions.insert(reported.origin);
    }
    if may_be_forwarded {
        unknowns.address = true;
        unknowns
            .headers
            .extend(["proto", "host", "port"].map(|it| format!("x-forwarded-{it}")));
    }
    if unknowns.address {
        unknowns
            .headers
            .extend([FORWARDED_FOR.to_string(), "forwarded".to_owned()]);
    }
    head.uri = path::normalize_target(&head.uri)?.into_owned();
    head.headers.insert(HOST, host.header.clone());
    (head.method != Method::CONNECT).then_some(())
}
