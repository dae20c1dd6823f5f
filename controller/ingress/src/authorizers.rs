//! Finds the server of each `auth-url` that is on a host of the Gateway.
//!
//! A check must get the response that a client gets from that URL. For a named host, it goes
//! straight to the Service of the URL's location. For `$host`, the gateway routes it. Neither
//! applies the location's policies, so an Ingress is refused if they or anything else could change
//! the response.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use serde_json::json;

use super::context::Context;
use super::findings::{Findings, PROTECTION_GAP};
use super::hosts::{HostTls, Hosts, Location};
use super::lookup::{Lookup, Rival, Selection};
use super::manifest::GatewayTarget;
use super::member::{Action, Member, MemberStatus};
use super::settings::{AccessPolicy, Authorizer, bind_authorizer, shared_authorizers};
use super::source::{Backend, Port};
use super::syntax::{Url, covering, covers, encode_path};

const SUBJECT: &str = "auth-url";

/// The request that a backend gets for a URL.
struct Check {
    /// The namespace and the backend.
    server: (String, Backend),
    host: String,
    /// The path and the query.
    target: String,
    /// The Ingresses of unrelated namespaces that have the URL, but that the Gateway does not
    /// serve.
    strangers: Vec<Rival>,
}

/// Completes the policies of the Ingresses. Breaks if that has refused one, which outdates `hosts`.
pub(super) fn bind_all(
    gateway: &GatewayTarget,
    hosts: &Hosts,
    members: &mut [Member<'_>],
    context: &Context<'_>,
    findings: &mut [Findings],
) -> ControlFlow<()> {
    let mut resolver = UrlResolver {
        gateway,
        hosts,
        members,
        context,
        lookup: Lookup::new(members, hosts, context),
    };
    let mut hostnames = BTreeMap::<usize, BTreeSet<&str>>::new();
    for (name, host) in &hosts.0 {
        for location in &host.locations {
            hostnames.entry(location.owner).or_default().insert(name);
        }
    }
    let mut results = Vec::new();
    for (owner, member) in members.iter().enumerate() {
        if let Some(url) = &member.settings.routed_auth_url
            && !member.findings.refuses(SUBJECT)
        {
            let own = hostnames.remove(&owner).unwrap_or_default();
            results.push((owner, resolver.resolve(member, &own, url)));
        }
    }
    let mut flow = ControlFlow::Continue(());
    for (owner, result) in results {
        let (member, mut found) = (&mut members[owner], Findings::default());
        match result {
            Ok(Some(check)) => bind(member, check, context, &mut found),
            Ok(None) => {}
            Err(message) => found.refuse(SUBJECT, message),
        }
        if found.is_refused() && member.status == MemberStatus::Served {
            member.findings.append(found);
            member.block();
            flow = ControlFlow::Break(());
        } else {
            findings[owner].append(found);
        }
    }
    flow
}

fn bind(member: &mut Member<'_>, check: Check, context: &Context<'_>, findings: &mut Findings) {
    let service = format!("{}/{}", check.server.0, check.server.1.service);
    let Some((reference, foreign)) =
        bind_authorizer(check.server, member.source, context, findings)
    else {
        return;
    };
    findings.note(
        SUBJECT,
        format!("the checks go to Service {service}, which serves the URL"),
    );
    for Rival { name, .. } in check.strangers {
        let message = format!("the checks go to Service {service}, although {name} has the URL");
        findings.differ(PROTECTION_GAP, message);
    }
    member.settings.foreign_authorizer = foreign;
    for policy in member
        .settings
        .policies
        .iter_mut()
        .filter(|it| it.is_external())
    {
        policy.spec["backendRef"] = reference.clone();
        policy.spec["http"]["host"] = json!(check.host);
        policy.spec["http"]["checkPath"] = json!(check.target);
    }
}

struct UrlResolver<'a> {
    gateway: &'a GatewayTarget,
    hosts: &'a Hosts,
    members: &'a [Member<'a>],
    context: &'a Context<'a>,
    lookup: Lookup<'a>,
}

impl UrlResolver<'_> {
    /// Returns the check for a named host, or why the Ingress is refused. `own` has its hostnames.
    fn resolve(
        &mut self,
        member: &Member<'_>,
        own: &BTreeSet<&str>,
        url: &Url,
    ) -> Result<Option<Check>, String> {
        let target = encode_path(&format!("/{}", url.rest.trim_start_matches('/')));
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let result = if let Some(port) = url.port.filter(|it| !self.gateway.serves(url.scheme, *it))
        {
            Err(format!("the Gateway does not serve the port {port}"))
        } else if !is_normalized(path) {
            Err("servers disagree about the meaning of its path".to_owned())
        } else if let Some(host) = &url.host {
            let has_tls = |name: &&str| self.hosts.0[*name].tls.is_some();
            let redirects = &member.settings.redirects;
            // `$scheme` is that of the request.
            let is_plaintext = match url.scheme {
                Some(scheme) => scheme == "http",
                None => !own.iter().all(|it| redirects.requires_https(has_tls(it))),
            };
            self.named_host(member, host, [path, query], is_plaintext)
                .map(Some)
        } else {
            self.request_host(member, own, path, url.scheme == Some("http"))
                .map(|()| None)
        };
        result.map_err(|problem| {
            format!(
                "a check would not get the response of the URL, because {problem}; change that, or \
                 name the authorizer as in http://NAME.NAMESPACE.svc:PORT/PATH"
            )
        })
    }

    fn named_host(
        &mut self,
        member: &Member<'_>,
        hostname: &str,
        [path, query]: [&str; 2],
        is_plaintext: bool,
    ) -> Result<Check, String> {
        // A wildcard or a rule without a host does not show that DNS leads to this Gateway.
        let selection = self.lookup.select(hostname, path);
        let selection =
            selection.ok_or_else(|| format!("no Ingress lists `{hostname}` with a path for it"))?;
        let Selection { host, location, .. } = selection;
        let server = &self.members[location.owner];
        // Otherwise any namespace could get the Ingress refused.
        let is_stranger = |rival: &Rival| {
            rival.unserved_namespace.as_ref().is_some_and(|namespace| {
                let mut shared = shared_authorizers(member.source);
                *namespace != member.source.namespace
                    && *namespace != server.source.namespace
                    && !shared.any(|it| it.starts_with(&format!("{namespace}/")))
            })
        };
        let rivals = self.lookup.rivals(hostname, path, Some(selection));
        let (strangers, rivals): (Vec<_>, Vec<_>) = rivals.into_iter().partition(is_stranger);
        if let Some(rival) = rivals.first() {
            return Err(format!("{} may serve it", rival.name));
        }
        let fail = |problem: &str| format!("Ingress {} {problem}", server.name());
        let backend = match &location.action {
            Action::Forward(Some(backend)) if backend["kind"].is_null() => backend,
            Action::Forward(Some(_)) => {
                return Err(fail("sends it to a server outside the cluster"));
            }
            Action::Forward(None) => return Err(Authorizer::UNKNOWN_PORT.to_owned()),
            Action::Respond(_) => return Err(fail("redirects it, or has a fixed response")),
            Action::Block => return Err(fail("blocks it")),
        };
        self.check_location(member, selection, path, is_plaintext)?;
        let canary = location.canary.as_ref();
        let canary = canary.and_then(|(owner, _)| self.members[*owner].settings.canary.as_ref());
        let validation = host.client_certificates.as_ref();
        let problem = if server
            .settings
            .policies
            .iter()
            .any(AccessPolicy::is_external)
        {
            "has an `auth-url` for it"
        } else if canary.is_some_and(|it| it.weight > 0 || !it.selectors.is_empty()) {
            "has a canary for it"
        } else if validation.is_some_and(|(_, it)| is_plaintext || !it.is_optional) {
            "is on a host that validates client certificates"
        } else if !is_plaintext && matches!(host.tls, Some((_, HostTls::Passthrough(_)))) {
            "is on a host with `ssl-passthrough`"
        } else if server.settings.proxying.is_grpc {
            "sends it to a gRPC backend"
        } else if let Some(path) = self.rewrite(location, path) {
            let port = backend["port"].as_u64().and_then(|it| it.try_into().ok());
            let namespace = backend["namespace"]
                .as_str()
                .unwrap_or(&server.source.namespace);
            let backend = Backend {
                service: backend["name"].as_str().unwrap_or_default().to_owned(),
                port: Port::Number(port.unwrap_or_default()),
            };
            let vhost = server.settings.proxying.host.as_deref();
            return Ok(Check {
                server: (namespace.to_owned(), backend),
                host: vhost.unwrap_or(hostname).to_owned(),
                target: format!("{path}{query}"),
                strangers,
            });
        } else {
            "rewrites it to a query, or to a path that is not normalized"
        };
        Err(fail(problem))
    }

    /// Verifies a URL on `$host` for each host whose requests can reach the Ingress.
    fn request_host(
        &mut self,
        member: &Member<'_>,
        own: &BTreeSet<&str>,
        path: &str,
        is_plaintext: bool,
    ) -> Result<(), String> {
        let is_shared = own.iter().any(|it| it.is_empty() || it.starts_with('*'));
        let hosts = self.hosts;
        let others = hosts.0.keys().map(String::as_str).take_while(|_| is_shared);
        let others = others.filter(|name| own.iter().any(|it| it.is_empty() || covers(it, name)));
        for requested in own.iter().copied().chain(others) {
            for hostname in covering(requested).chain([String::new()]) {
                // The wildcard of an Ingress matches one label, and that of a route several.
                let applies = hostname.is_empty() || covers(&hostname, requested);
                let selection = self.lookup.select(&hostname, path).filter(|_| applies);
                let rivals = self.lookup.rivals(&hostname, path, selection);
                if let Some(rival) = rivals.iter().find(|it| it.has_policies) {
                    return Err(format!("{} has policies for it", rival.name));
                }
                let Some(selection) = selection else { continue };
                // The gateway fails a check that gets a catch-all, a redirect or a block.
                let location = selection.location;
                if !selection.is_catch_all && matches!(location.action, Action::Forward(_)) {
                    self.check_location(member, selection, path, is_plaintext)?;
                    if location.rewrite_needs_policy() {
                        let server = self.members[location.owner].name();
                        return Err(format!(
                            "Ingress {server} rewrites it with groups or a query"
                        ));
                    }
                }
                break;
            }
        }
        Ok(())
    }

    /// Fails if a client that `member` admits might not reach the backend of a location.
    fn check_location(
        &self,
        member: &Member<'_>,
        selection: Selection<'_>,
        path: &str,
        is_plaintext: bool,
    ) -> Result<(), String> {
        let (location, nginx) = (selection.location, &selection.host.nginx);
        if let Some(other) = nginx.select(path, &self.context.matcher)
            && (other.owner, &other.path) != (location.owner, &location.path)
        {
            let (text, name) = (&other.path.0, self.members[other.owner].name());
            return Err(format!(
                "ingress-nginx would select the path `{text}` of Ingress {name}"
            ));
        }
        let server = &self.members[location.owner];
        // The name of a Secret has another meaning in another namespace.
        let is_repeated = |policy: &AccessPolicy| {
            member.settings.policies.contains(policy)
                && (!policy.authenticates() || server.source.namespace == member.source.namespace)
        };
        let mut restrictions = server.settings.policies.iter().filter(|it| it.restricts());
        let has_tls = selection.host.tls.is_some();
        let problem = if !restrictions.all(is_repeated) {
            "has its own authentication or allow-list for it"
        } else if is_plaintext && server.settings.redirects.requires_https(has_tls) {
            "redirects it to HTTPS"
        } else {
            return Ok(());
        };
        Err(format!("Ingress {} {problem}", server.name()))
    }

    /// Returns the path that the backend of a location gets, unless that is in doubt.
    fn rewrite(&self, location: &Location, path: &str) -> Option<String> {
        let Some(target) = &location.rewrite else {
            return Some(path.to_owned());
        };
        let regex = self
            .context
            .matcher
            .compile(&location.pattern.expression())?;
        let groups = regex.captures(path)?;
        let mut parts = target.split('$');
        let mut rewritten = parts.next()?.to_owned();
        for part in parts {
            let (number, literal) = part.split_at_checked(1)?;
            rewritten += groups
                .get(number.parse().ok()?)
                .map_or("", |it| it.as_str());
            rewritten += literal;
        }
        let rewritten = format!("/{}", rewritten.strip_prefix('/').unwrap_or(&rewritten));
        is_normalized(&rewritten).then_some(rewritten)
    }
}

/// Returns whether all servers match a path as it is written.
fn is_normalized(path: &str) -> bool {
    !path.contains(['%', ';', '\\', '?', '#'])
        && !path.contains("//")
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}
