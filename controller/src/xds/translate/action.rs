//! Route actions: forward a request, redirect it or respond directly.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{HeaderValue, HeaderValueOption, RuntimeFractionalPercent};
use xds_api::envoy::config::route::v3::redirect_action::{
    PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier,
};
use xds_api::envoy::config::route::v3::retry_policy::RetryBackOff;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::{
    ClusterSpecifier, HostRewriteSpecifier, RequestMirrorPolicy,
};
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::envoy::config::route::v3::{
    DirectResponseAction, RedirectAction, RetryPolicy, RouteAction, WeightedCluster,
};
use xds_api::envoy::r#type::v3::FractionalPercent;
use xds_api::envoy::r#type::v3::fractional_percent::DenominatorType;

use super::any::{duration, uint32};
use super::envoy;
use super::policy::PortPolicy;
use super::rewrite::{PathRewrite, redirects, rewrite};
use crate::model::kinds::Duration;
use crate::model::kinds::http_route::mirror::RequestMirror;
use crate::model::kinds::http_route::{
    BackendRef, Filter, Header, HeaderModifier, Match, Redirect, Rule, Scheme, UrlRewrite,
};
use crate::model::kinds::traffic_policy::{Retries, RetryOn};
use crate::model::{Mesh, Name};
use crate::xds::names::ServicePortRef;
use crate::xds::scope::Dialect;

/// Default retry conditions: failures where the request was certainly or very likely not processed.
const DEFAULT_RETRY_ON: [RetryOn; 3] = [
    RetryOn::ConnectFailure,
    RetryOn::RefusedStream,
    RetryOn::GatewayError,
];
/// Default maximum retry backoff, as a multiple of the base interval.
const BACKOFF_FACTOR: u64 = 10;
/// HTTP status for a request with no usable backend, as Gateway API specifies.
pub(in crate::xds) const NO_BACKEND_STATUS: u32 = 500;
/// HTTP status for a gRPC call with no usable backend. It maps to UNAVAILABLE.
pub(in crate::xds) const UNAVAILABLE: u32 = 503;

/// A suffix that no real cluster name has.
const REJECTED_SUFFIX: &str = "refused";

/// Header modifications, as Envoy's four lists.
#[derive(Debug, Default)]
pub(in crate::xds) struct HeaderChanges {
    pub(in crate::xds) request_add: Vec<HeaderValueOption>,
    pub(in crate::xds) request_remove: Vec<String>,
    pub(in crate::xds) response_add: Vec<HeaderValueOption>,
    pub(in crate::xds) response_remove: Vec<String>,
}

/// Builder for the route actions of one port. Records the clusters that they reference.
pub(in crate::xds) struct ActionBuilder<'a> {
    dialect: Dialect,
    mesh: &'a Mesh,
    port: &'a ServicePortRef,
    policy: &'a PortPolicy,
    clusters: BTreeSet<Arc<str>>,
}

impl<'a> ActionBuilder<'a> {
    pub(in crate::xds) fn new(
        dialect: Dialect,
        mesh: &'a Mesh,
        port: &'a ServicePortRef,
        policy: &'a PortPolicy,
    ) -> Self {
        Self {
            dialect,
            mesh,
            port,
            policy,
            clusters: BTreeSet::new(),
        }
    }

    /// Returns the clusters referenced by the actions built so far.
    pub(in crate::xds) fn clusters(self) -> BTreeSet<Arc<str>> {
        self.clusters
    }

    /// Builds the action of a service without routes, which forwards to the service itself.
    pub(in crate::xds) fn default_action(&mut self) -> Action {
        let cluster = self.require_cluster(self.port);
        Action::Route(RouteAction {
            cluster_specifier: Some(ClusterSpecifier::Cluster(cluster)),
            timeout: Some(duration(self.policy.timeout.unwrap_or_default())),
            retry_policy: self.retry(None),
            ..self.base(NO_BACKEND_STATUS)
        })
    }

    /// Builds a rule's actions, each with the path to match if it differs from that of `condition`.
    /// `no_backend_status` is the status to return if there is no backend.
    pub(in crate::xds) fn for_rule(
        &mut self,
        route: &Name,
        rule: &Rule,
        condition: &Match,
        no_backend_status: u32,
    ) -> Vec<(Option<PathSpecifier>, Action)> {
        if rule.refused.is_some() {
            let refused = Action::DirectResponse(DirectResponseAction {
                status: no_backend_status,
            });
            return vec![(None, refused)];
        }
        let redirect = rule.filters.iter().find_map(|filter| match filter {
            Filter::RequestRedirect { request_redirect } => Some(request_redirect),
            _ => None,
        });
        match redirect {
            Some(redirect) => self.redirect(redirect, condition),
            None => vec![(
                None,
                self.forward(route, rule, condition, no_backend_status),
            )],
        }
    }

    /// Builds the fields that the native proxy does not need. That proxy detects gRPC itself when a
    /// backend has no cluster, and reads the hash key from the cluster.
    fn base(&self, no_backend_status: u32) -> RouteAction {
        if self.dialect == Dialect::Native {
            return RouteAction::default();
        }
        envoy::action::base(self.policy, no_backend_status)
    }

    fn forward(
        &mut self,
        route: &Name,
        rule: &Rule,
        condition: &Match,
        no_backend_status: u32,
    ) -> Action {
        let weighted: Vec<&BackendRef> = rule
            .backend_refs
            .iter()
            .filter(|backend| backend.weight > 0)
            .collect();
        let target = |backend: &BackendRef| ServicePortRef {
            service: backend.service(route),
            port: backend.port,
        };
        let is_usable = |backend: &&BackendRef| self.is_usable(&target(backend), backend);
        if !weighted.iter().any(is_usable) {
            return Action::DirectResponse(DirectResponseAction {
                status: no_backend_status,
            });
        }
        let specifier = match weighted.as_slice() {
            [only] if only.filters.is_empty() => {
                ClusterSpecifier::Cluster(self.require_cluster(&target(only)))
            }
            several => {
                let clusters = several
                    .iter()
                    .map(|backend| self.cluster_weight(&target(backend), backend))
                    .collect();
                ClusterSpecifier::WeightedClusters(WeightedCluster { clusters })
            }
        };
        let timeouts = rule.timeouts.unwrap_or_default();
        let timeout = timeouts.request.or(self.policy.timeout).unwrap_or_default();
        let mut action = RouteAction {
            cluster_specifier: Some(specifier),
            timeout: Some(duration(timeout)),
            retry_policy: self.retry(timeouts.backend_request),
            request_mirror_policies: self.mirrors(route, rule),
            ..self.base(no_backend_status)
        };
        for filter in &rule.filters {
            if let Filter::UrlRewrite { url_rewrite } = filter {
                apply_rewrite(&mut action, url_rewrite, condition);
            }
        }
        Action::Route(action)
    }

    /// Builds the request mirror policies, skipping unusable backends.
    fn mirrors(&mut self, route: &Name, rule: &Rule) -> Vec<RequestMirrorPolicy> {
        let mut policies = Vec::new();
        for filter in &rule.filters {
            let Filter::RequestMirror { request_mirror } = filter else {
                continue;
            };
            let backend = &request_mirror.backend_ref;
            let target = ServicePortRef {
                service: backend.service(route),
                port: backend.port,
            };
            if !self.is_usable(&target, backend) {
                continue;
            }
            policies.push(RequestMirrorPolicy {
                cluster: self.require_cluster(&target),
                runtime_fraction: mirror_fraction(request_mirror),
                disable_shadow_host_suffix_append: self.dialect == Dialect::Envoy,
            });
        }
        policies
    }

    fn cluster_weight(&mut self, target: &ServicePortRef, backend: &BackendRef) -> ClusterWeight {
        // The proxy returns an error for the share of an unknown cluster. A rejected backend's
        // cluster may exist, so it gets a name that cannot.
        let name = match (self.is_usable(target, backend), backend.refused) {
            (true, _) => self.require_cluster(target),
            (false, None) => target.to_string(),
            (false, Some(_)) => format!("{target}/{REJECTED_SUFFIX}"),
        };
        let changes = self.header_changes(&backend.filters);
        ClusterWeight {
            name,
            weight: uint32(backend.weight),
            request_headers_to_add: changes.request_add,
            request_headers_to_remove: changes.request_remove,
            response_headers_to_add: changes.response_add,
            response_headers_to_remove: changes.response_remove,
        }
    }

    /// Returns whether a backend exists and may receive traffic.
    fn is_usable(&self, target: &ServicePortRef, backend: &BackendRef) -> bool {
        let service = self.mesh.services().get(&target.service);
        let exists = service.is_some_and(|entry| entry.object.spec.port(target.port).is_some());
        exists && backend.refused.is_none()
    }

    fn require_cluster(&mut self, target: &ServicePortRef) -> String {
        let name = target.to_string();
        self.clusters.insert(name.as_str().into());
        name
    }

    /// Builds the retry policy. `attempt_timeout` is the route's per-try timeout, which overrides
    /// the policy's. Zero disables it.
    fn retry(&self, attempt_timeout: Option<Duration>) -> Option<RetryPolicy> {
        let policy = match &self.policy.retries {
            Some(retries) => Some(retry_policy(retries, attempt_timeout)),
            // Without a retry policy, set only the per-try timeout.
            None => attempt_timeout
                .filter(|attempt_timeout| !attempt_timeout.is_zero())
                .map(|attempt_timeout| RetryPolicy {
                    num_retries: uint32(0),
                    per_try_timeout: Some(duration(attempt_timeout)),
                    ..Default::default()
                }),
        };
        match self.dialect {
            Dialect::Native | Dialect::Grpc => policy,
            Dialect::Envoy => Some(envoy::action::retry(policy)),
        }
    }

    /// Collects the header changes from `filters`.
    pub(in crate::xds) fn header_changes(&self, filters: &[Filter]) -> HeaderChanges {
        let mut changes = HeaderChanges::default();
        for filter in filters {
            match filter {
                Filter::RequestHeaderModifier {
                    request_header_modifier: modifier,
                } => {
                    changes.request_add.extend(self.additions(modifier));
                    changes.request_remove.extend(removals(modifier));
                }
                Filter::ResponseHeaderModifier {
                    response_header_modifier: modifier,
                } => {
                    changes.response_add.extend(self.additions(modifier));
                    changes.response_remove.extend(removals(modifier));
                }
                Filter::RequestRedirect { .. }
                | Filter::UrlRewrite { .. }
                | Filter::RequestMirror { .. }
                | Filter::Cors { .. } => {}
            }
        }
        changes
    }

    /// Makes a rule's request header changes apply before those of its backends. Only Envoy needs
    /// this.
    pub(in crate::xds) fn order_header_changes(
        &self,
        actions: &mut [(Option<PathSpecifier>, Action)],
        rule_changes: &mut HeaderChanges,
    ) {
        if self.dialect == Dialect::Envoy {
            for (_, action) in actions {
                envoy::action::apply_rule_headers_first(action, rule_changes);
            }
        }
    }

    fn additions(&self, modifier: &HeaderModifier) -> Vec<HeaderValueOption> {
        let option = |header: &Header, action: HeaderAppendAction| HeaderValueOption {
            header: Some(HeaderValue {
                key: header.name.to_ascii_lowercase(),
                value: match self.dialect {
                    // Envoy would parse `%` as the start of a variable.
                    Dialect::Envoy => header.value.replace('%', "%%"),
                    _ => header.value.clone(),
                },
            }),
            append_action: action as i32,
        };
        let set = modifier.set.iter();
        let set = set.map(|header| option(header, HeaderAppendAction::OverwriteIfExistsOrAdd));
        let add = modifier.add.iter();
        set.chain(add.map(|header| option(header, HeaderAppendAction::AppendIfExistsOrAdd)))
            .collect()
    }

    /// Returns the redirect port, or 0 to omit it. Envoy writes any configured port into
    /// `Location`, even the scheme's default. Given 0, it keeps the request's port, which is absent
    /// only for port 80.
    fn redirect_port(&self, redirect: &Redirect) -> u32 {
        let port = redirect_port(redirect, self.port.port);
        let default_port = match redirect.scheme.unwrap_or(Scheme::Http) {
            Scheme::Http => 80,
            Scheme::Https => 443,
        };
        let can_omit = redirect.hostname.is_some() || self.port.port == 80;
        match self.dialect {
            Dialect::Envoy if port == default_port && can_omit => 0,
            _ => u32::from(port),
        }
    }

    fn redirect(
        &self,
        redirect: &Redirect,
        condition: &Match,
    ) -> Vec<(Option<PathSpecifier>, Action)> {
        let paths = match &redirect.path {
            Some(modifier) => {
                let paths = redirects(condition, modifier).into_iter();
                paths.map(|(path, to)| (path, Some(to))).collect()
            }
            None => vec![(None, None)],
        };
        let action = |to: Option<PathRewriteSpecifier>| {
            Action::Redirect(RedirectAction {
                scheme_rewrite_specifier: redirect.scheme.map(|scheme| {
                    SchemeRewriteSpecifier::SchemeRedirect(scheme_name(scheme).into())
                }),
                host_redirect: redirect.hostname.clone().unwrap_or_default(),
                port_redirect: self.redirect_port(redirect),
                path_rewrite_specifier: to,
                response_code: response_code(redirect.status_code) as i32,
            })
        };
        paths
            .into_iter()
            .map(|(path, to)| (path, action(to)))
            .collect()
    }
}

/// Returns the fraction of requests to mirror, or `None` for all.
fn mirror_fraction(mirror: &RequestMirror) -> Option<RuntimeFractionalPercent> {
    const ALL: u32 = 1_000_000;
    let numerator = mirror.per_million();
    (numerator < ALL).then_some(RuntimeFractionalPercent {
        default_value: Some(FractionalPercent {
            numerator,
            denominator: DenominatorType::Million as i32,
        }),
    })
}

fn apply_rewrite(action: &mut RouteAction, url: &UrlRewrite, condition: &Match) {
    if let Some(host) = &url.hostname {
        action.host_rewrite_specifier =
            Some(HostRewriteSpecifier::HostRewriteLiteral(host.clone()));
    }
    match url
        .path
        .as_ref()
        .map(|modifier| rewrite(condition, modifier))
    {
        Some(PathRewrite::Prefix(prefix)) => action.prefix_rewrite = prefix,
        Some(PathRewrite::Regex(regex)) => action.regex_rewrite = Some(regex),
        None => {}
    }
}

fn retry_policy(retries: &Retries, attempt_timeout: Option<Duration>) -> RetryPolicy {
    let (retry_on, retriable_status_codes) = match retries.on.as_slice() {
        [] => retry_on_tokens(&DEFAULT_RETRY_ON),
        on => retry_on_tokens(on),
    };
    let timeout = attempt_timeout.or(retries.per_try_timeout);
    let timeout = timeout.filter(|timeout| !timeout.is_zero());
    let back_off = retries.backoff.map(|backoff| {
        let max = backoff.max.unwrap_or(Duration::from_millis(
            backoff.base.as_millis() * BACKOFF_FACTOR,
        ));
        RetryBackOff {
            base_interval: Some(duration(backoff.base)),
            max_interval: Some(duration(max)),
        }
    });
    RetryPolicy {
        retry_on,
        num_retries: uint32(retries.attempts),
        per_try_timeout: timeout.map(duration),
        retriable_status_codes,
        retry_back_off: back_off,
        ..Default::default()
    }
}

/// Returns Envoy's comma-separated `retry_on` value and the retriable status codes.
fn retry_on_tokens(on: &[RetryOn]) -> (String, Vec<u32>) {
    let mut names: Vec<&str> = on
        .iter()
        .filter_map(|condition| retry_on_token(*condition))
        .collect();
    let codes: Vec<u32> = on
        .iter()
        .filter_map(|condition| match condition {
            RetryOn::Status(code) => Some(u32::from(*code)),
            _ => None,
        })
        .collect();
    if !codes.is_empty() {
        names.push("retriable-status-codes");
    }
    (names.join(","), codes)
}

fn retry_on_token(on: RetryOn) -> Option<&'static str> {
    Some(match on {
        RetryOn::ServerError => "5xx",
        RetryOn::GatewayError => "gateway-error",
        RetryOn::ConnectFailure => "connect-failure",
        RetryOn::Reset => "reset",
        RetryOn::RefusedStream => "refused-stream",
        RetryOn::Cancelled => "cancelled",
        RetryOn::DeadlineExceeded => "deadline-exceeded",
        RetryOn::ResourceExhausted => "resource-exhausted",
        RetryOn::Unavailable => "unavailable",
        RetryOn::Internal => "internal",
        RetryOn::Status(_) => return None,
    })
}

fn removals(modifier: &HeaderModifier) -> impl Iterator<Item = String> + '_ {
    modifier.remove.iter().map(|name| name.to_ascii_lowercase())
}

fn scheme_name(scheme: Scheme) -> &'static str {
    match scheme {
        Scheme::Http => "http",
        Scheme::Https => "https",
    }
}

/// Follows Gateway API: the explicit port, else the scheme's well-known port, else the listener's.
fn redirect_port(redirect: &Redirect, listener: u16) -> u16 {
    redirect.port.unwrap_or(match redirect.scheme {
        Some(Scheme::Http) => 80,
        Some(Scheme::Https) => 443,
        None => listener,
    })
}

fn response_code(status: Option<u16>) -> RedirectResponseCode {
    match status {
        Some(301) => RedirectResponseCode::MovedPermanently,
        Some(303) => RedirectResponseCode::SeeOther,
        Some(307) => RedirectResponseCode::TemporaryRedirect,
        Some(308) => RedirectResponseCode::PermanentRedirect,
        // `apply` accepts only these codes and 302.
        _ => RedirectResponseCode::Found,
    }
}
