//! The table of *enforcement gaps*: the policies that a kind of client denies traffic for, or
//! ignores, because it cannot enforce them. Each row also selects the workloads that are affected,
//! so that warnings can name them.

mod affected;
mod outbound;

use super::limited::LimitedClient::{self, Envoy, Grpc, OldEnvoy, OldProxy};
use super::{auth, detect, jwt, rate_limits};
use controller_model::upgrade::TRAFFIC_DEFAULTS_LEVEL;
use controller_model::{AnyObject, Kind, Mesh, Name};

pub(super) use affected::is_server;
use affected::{
    checks_networks_on_opaque_port, denied_targets, has_different_checks, has_unfollowed_routes,
    has_wildcard, is_behind_tcp_route, is_external_client, is_http1_server, tls_targets,
};

/// A row of the table.
#[derive(Debug)]
pub(super) struct GapRule {
    /// The kinds and fields, as users know them.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the reference page shows it")
    )]
    pub(super) label: &'static str,
    pub(super) clients: &'static [LimitedClient],
    /// Whether the clients deny traffic that the object allows. Otherwise they ignore the object.
    pub(super) denies: bool,
    /// The predicate of a sentence whose subject is the clients.
    pub(super) consequence: &'static str,
    /// Returns the field path at which an object uses the feature.
    pub(super) detect: fn(&AnyObject) -> Option<String>,
    /// Returns whether the object affects a workload.
    pub(super) affects: fn(&Mesh, &AnyObject, &Name) -> bool,
}

impl GapRule {
    /// Returns the kind under which a client is reported, or `None` if it does not have the gap. An
    /// upgrade is no remedy for an old Envoy if all Envoys have the gap.
    pub(super) fn reported_as(&self, client: LimitedClient) -> Option<LimitedClient> {
        if !self.clients.contains(&client) {
            return None;
        }
        if client == OldEnvoy && self.clients.contains(&Envoy) {
            return Some(Envoy);
        }
        Some(client)
    }
}

/// The table. [`may_have_gaps`] must accept every kind of object that a row detects.
pub(super) static GAP_RULES: &[GapRule] = &[
    GapRule {
        label: "`JWTPolicy`",
        clients: &[Grpc],
        denies: true,
        consequence: "cannot verify tokens, so they deny every call that is not exempt",
        detect: jwt::required,
        affects: is_server,
    },
    GapRule {
        label: "`JWTPolicy`: `optional`",
        clients: &[Grpc],
        denies: true,
        consequence: "cannot verify tokens, so they deny every call that has one and is not exempt",
        detect: jwt::optional,
        affects: is_server,
    },
    GapRule {
        label: "`ExternalAuthPolicy`",
        clients: &[OldEnvoy, Grpc],
        denies: true,
        consequence: "cannot send checks, so they deny all requests to the target",
        detect: |object| detect::kind(object, Kind::ExternalAuthPolicy),
        affects: is_server,
    },
    GapRule {
        label: "`ExternalAuthPolicy`: `http.method`, `http.host`, an `ExternalService`",
        clients: &[Envoy],
        denies: true,
        consequence: "cannot send this check, so they deny all requests to the port",
        detect: auth::native_only_field,
        affects: is_server,
    },
    GapRule {
        label: "`ExternalAuthPolicy`: `exempt`, a route as the target",
        clients: &[Envoy],
        denies: true,
        consequence: "check every request to the port, and deny all if its policies have different checks",
        detect: auth::request_scope,
        affects: is_server,
    },
    GapRule {
        label: "`ExternalAuthPolicy`, if the authorizer's routes change the request or share no backend",
        clients: &[Envoy],
        denies: true,
        consequence: "cannot follow the authorizer's routes, so they deny all requests to the port",
        detect: auth::authorizer,
        affects: has_unfollowed_routes,
    },
    GapRule {
        label: "`ExternalAuthPolicy`: `protocol: GRPC`",
        clients: &[Envoy],
        denies: false,
        consequence: "forward a client's other spellings of a header that the authorizer sets, such as `x_user` for `x-user`, and admit a request if the check has a `denied_response` but the status OK",
        detect: auth::grpc_protocol,
        affects: is_server,
    },
    GapRule {
        label: "`JWTPolicy`: `scope`, `scp` or `scopes` in `audienceClaims`",
        clients: &[OldEnvoy, Envoy],
        denies: false,
        consequence: "split this claim at spaces, so they also accept a token in which only one word is the audience",
        detect: jwt::scope_as_audience,
        affects: is_server,
    },
    GapRule {
        label: "`ExternalAuthPolicy`: `selector`, beside another policy with a different check",
        clients: &[Envoy],
        denies: true,
        consequence: "send only one check, so they deny all requests to a port that both policies cover",
        detect: |object| detect::kind(object, Kind::ExternalAuthPolicy),
        affects: has_different_checks,
    },
    GapRule {
        label: "`JWTPolicy`: `closeStreamsOnExpiry`",
        clients: &[OldEnvoy, Envoy],
        denies: false,
        consequence: "keep streams open after their token has expired",
        detect: jwt::closes_streams,
        affects: is_server,
    },
    GapRule {
        label: "`JWTPolicy`: a claim in `claimHeaders` whose name is a URL",
        clients: &[OldEnvoy, Envoy],
        denies: false,
        consequence: "read each `.` in a claim's name as nesting, so they omit this header",
        detect: jwt::url_claim_header,
        affects: is_server,
    },
    GapRule {
        label: "`AuthorizationPolicy`: networks, on a port that is declared as opaque",
        clients: &[OldEnvoy, Envoy],
        denies: true,
        consequence: "cannot check networks on an opaque port, so they deny connections that the policy allows",
        detect: detect::source_networks,
        affects: checks_networks_on_opaque_port,
    },
    GapRule {
        label: "`RateLimitPolicy`, on a backend of a `TCPRoute`",
        clients: &[Envoy],
        denies: false,
        consequence: "do not read the requests in the route's connections, so they serve those without the limit",
        detect: rate_limits::enforced,
        affects: is_behind_tcp_route,
    },
    GapRule {
        label: "`RateLimitPolicy`, on a port without `appProtocol`",
        clients: &[Envoy],
        denies: false,
        consequence: "do not count a request without an HTTP version, unless the port declares an HTTP `appProtocol`",
        detect: rate_limits::enforced,
        affects: limits_undeclared_port,
    },
    GapRule {
        label: "`RateLimitPolicy`, on a port without `appProtocol`",
        clients: &[OldProxy],
        denies: false,
        consequence: "do not count a request without an HTTP version, unless the port declares an HTTP `appProtocol`",
        detect: rate_limits::enforced,
        affects: |mesh, object, workload| {
            mesh.level() >= TRAFFIC_DEFAULTS_LEVEL && limits_undeclared_port(mesh, object, workload)
        },
    },
    GapRule {
        label: "policies about requests or networks, on a backend of a `TCPRoute`",
        clients: &[OldEnvoy, Envoy],
        // The route's connections may carry no HTTP, and any sidecar then denies them too.
        denies: false,
        consequence: "do not detect HTTP in the route's connections, so they can deny requests that the policy allows",
        detect: detect::inspection,
        affects: is_behind_tcp_route,
    },
    GapRule {
        label: "policies about requests, for an application that responds with HTTP/1.0 and keep-alive",
        clients: &[OldEnvoy, Envoy],
        denies: false,
        consequence: "let a request's body pass as an unchecked request, but only if the application responds with `HTTP/1.0` and `Connection: keep-alive`",
        detect: detect::request_conditions,
        affects: is_http1_server,
    },
    GapRule {
        label: "`RateLimitPolicy`",
        clients: &[OldEnvoy, Grpc],
        denies: false,
        consequence: "cannot limit rates, so they serve requests without the limit",
        detect: rate_limits::enforced,
        affects: is_server,
    },
    GapRule {
        label: "`RateLimitPolicy` with `audit`",
        clients: &[OldEnvoy, Grpc],
        denies: false,
        consequence: "cannot count requests, so the audit misses their traffic",
        detect: rate_limits::audited,
        affects: is_server,
    },
    GapRule {
        label: "`ExternalService`: wildcard hosts and the hosts of `tcp` ports, under the egress mode `Deny`",
        clients: &[OldEnvoy, Envoy],
        denies: true,
        consequence: "cannot match wildcard hosts or the hosts of `tcp` ports, so they deny egress to them",
        detect: detect::egress,
        affects: |mesh, object, workload| {
            denied_targets(mesh, object, workload).any(|target| {
                let protocol = target.port.app_protocol;
                let is_tcp = !protocol.is_http() && !protocol.is_tls();
                has_wildcard(target) || (is_tcp && !target.spec.hosts.is_empty())
            })
        },
    },
    GapRule {
        label: "`ExternalService.gateway`",
        clients: &[OldProxy, OldEnvoy, Envoy],
        denies: true,
        consequence: "cannot use an egress gateway, so their traffic to these hosts fails",
        detect: detect::egress_gateway,
        affects: is_external_client,
    },
    GapRule {
        label: "`ExternalService.gateway`",
        clients: &[Grpc],
        denies: false,
        consequence: "connect to these hosts directly, and so bypass the gateway",
        detect: detect::egress_gateway,
        affects: is_external_client,
    },
    GapRule {
        label: "`BackendTLSPolicy` for an `ExternalService` with wildcard hosts",
        clients: &[OldEnvoy, Envoy],
        denies: true,
        consequence: "cannot originate TLS to wildcard hosts, so their requests to them fail",
        detect: |object| detect::kind(object, Kind::BackendTlsPolicy),
        affects: |mesh, object, workload| tls_targets(mesh, object, workload).any(has_wildcard),
    },
    GapRule {
        label: "`BackendTLSPolicy` for a Service with unmeshed endpoints",
        clients: &[Grpc],
        denies: true,
        consequence: "cannot originate TLS, so they send no calls to the unmeshed endpoints",
        detect: outbound::service_tls,
        affects: outbound::must_originate_tls,
    },
    GapRule {
        label: "`BackendTLSPolicy` for a Service with unmeshed endpoints",
        clients: &[OldProxy],
        denies: false,
        consequence: "send requests to the unmeshed endpoints in plaintext",
        detect: outbound::service_tls,
        affects: outbound::must_originate_tls,
    },
    GapRule {
        label: "`retries`, a rule's `retry`",
        clients: &[OldProxy],
        denies: false,
        consequence: "retry every method, so they can execute a POST twice",
        detect: outbound::limited_retries,
        affects: outbound::must_spare_posts,
    },
    GapRule {
        label: "`TrafficPolicy.closeConnections`",
        clients: &[OldProxy],
        denies: false,
        consequence: "keep their connections to an endpoint that has left",
        detect: crate::detect::close_connections,
        affects: |_, _, _| true,
    },
    GapRule {
        label: "`MeshSettings.tracing`: `protocol: http`, `headersFrom`, an `ExternalService`",
        clients: &[Envoy],
        denies: false,
        consequence: "cannot export to this collector, so they send no spans",
        detect: |object| match object {
            AnyObject::MeshSettings(settings) => settings
                .spec
                .tracing
                .as_ref()?
                .native_only_field()
                .map(str::to_owned),
            _ => None,
        },
        affects: |_, _, _| true,
    },
    GapRule {
        label: "`BackendTLSPolicy`: the option `maille.dev/client-certificate`",
        clients: &[OldEnvoy, Envoy],
        denies: true,
        consequence: "present no client certificate, so the server may reject their requests",
        detect: |object| match object {
            AnyObject::BackendTlsPolicy(policy) => {
                policy.client_secret().map(|_| "spec.options".to_owned())
            }
            _ => None,
        },
        affects: |mesh, object, workload| tls_targets(mesh, object, workload).next().is_some(),
    },
];

fn limits_undeclared_port(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    let limits = mesh.limits_on_undeclared_ports(workload);
    limits.contains(&super::gateways::name_of(object))
}

/// Returns whether some kind of client cannot enforce an object.
pub fn can_have_gaps(object: &AnyObject) -> bool {
    GAP_RULES.iter().any(|rule| (rule.detect)(object).is_some())
}

/// Returns whether a stored object of a kind may have a gap, without parsing the objects.
pub fn may_have_gaps(mesh: &Mesh, kind: Kind) -> bool {
    let is_relevant = match kind {
        Kind::AuthorizationPolicy
        | Kind::ExternalAuthPolicy
        | Kind::JwtPolicy
        | Kind::BackendTlsPolicy
        | Kind::RateLimitPolicy => true,
        Kind::ExternalService | Kind::MeshSettings => !mesh.external_services().is_empty(),
        Kind::TrafficPolicy => {
            let mut policies = mesh.traffic_policies().values();
            policies.any(|entry| entry.object.spec.close_connections)
        }
        _ => false,
    };
    (is_relevant && mesh.count(kind) > 0) || outbound::has_retries(mesh, kind)
}
