//! The feature support table for Envoy and proxyless gRPC. The native proxy supports every feature.

use super::SupportLevel::{self, Full, Ignored, Partial, Rejected};
use super::feature::{Feature, FeatureRow, row};
use super::{detect, re2_limits};
use crate::model::Kind;
use crate::model::kinds::traffic_policy::{Algorithm, RetryOn};

/// Compile-time check that the table is indexed by `Feature`.
const _: () = {
    let mut index = 0;
    while index < TABLE.len() {
        assert!(TABLE[index].feature as usize == index);
        index += 1;
    }
};

const TOO_MANY_REPETITIONS: SupportLevel = Partial(
    "the client rejects all routes of the port and keeps its previous configuration (see `maille proxies`); use fewer repetitions, or split the rule",
);

pub(crate) static TABLE: [FeatureRow; Feature::Agent as usize + 1] = [
    row(
        Feature::Ports,
        "`Service`: ports, `targetPort` by number and name, `appProtocol`",
        Full,
        Partial("only ports that can carry HTTP; if a Service has meshed endpoints, its unmeshed endpoints are not used"),
    ),
    row(
        Feature::HttpMatches,
        "`HTTPRoute`: matches on path, method, headers and query",
        Full,
        Partial(
            "every call is a POST without a query, with the headers that the application sets; matches that require anything else are ignored",
        ),
    ),
    row(
        Feature::LongExpressions,
        "regular expressions with more than 1,000 repetitions (nested counts are multiplied)",
        TOO_MANY_REPETITIONS,
        TOO_MANY_REPETITIONS,
    )
    .with_detector(re2_limits::repeats_too_often),
    row(
        Feature::Weights,
        "`HTTPRoute`: weights, `timeouts.request`",
        Full,
        Full,
    ),
    row(
        Feature::AttemptLimits,
        "per-attempt timeouts (`timeouts.backendRequest`, `retries.perTryTimeout`)",
        Full,
        Partial("applied only if retries are disabled"),
    )
    .with_detector(detect::per_try_timeout),
    row(
        Feature::Redirects,
        "`RequestRedirect`",
        Full,
        Rejected("matching calls fail with `UNAVAILABLE`"),
    )
    .with_detector(|object| detect::filter(object, Feature::Redirects)),
    row(
        Feature::Rewrites,
        "`URLRewrite`",
        Full,
        Rejected("matching calls fail with `UNAVAILABLE` rather than being sent without the rewrite"),
    )
    .with_detector(|object| detect::filter(object, Feature::Rewrites)),
    row(
        Feature::HeaderChanges,
        "`RequestHeaderModifier`, `ResponseHeaderModifier`",
        Full,
        Ignored("proxyless gRPC sends the application's headers unchanged"),
    )
    .with_detector(|object| detect::filter(object, Feature::HeaderChanges)),
    row(
        Feature::GrpcRoutes,
        "`GRPCRoute`: matches on service, method and headers; weights",
        Full,
        Full,
    ),
    row(
        Feature::TcpRoutes,
        "`TCPRoute`: weights",
        Full,
        Partial("proxyless gRPC splits calls, not connections"),
    )
    .with_detector(|object| detect::kind(object, Kind::TcpRoute)),
    row(
        Feature::TlsRoutes,
        "`TLSRoute`: hostnames, weights",
        Full,
        Rejected("proxyless gRPC sends no server name to match, so calls fail with `UNAVAILABLE`"),
    )
    .with_detector(|object| detect::kind(object, Kind::TlsRoute)),
    row(
        Feature::OpenConnections,
        "keeping connections open when a `TCPRoute` or `TLSRoute` changes",
        Partial(
            "adding a port's first such route, deleting one, or changing its hostnames closes connections after Envoy's drain time",
        ),
        Partial("not applicable to proxyless gRPC"),
    ),
    row(
        Feature::Mirrors,
        "`RequestMirror`",
        Full,
        Ignored("calls are not mirrored"),
    )
    .with_detector(|object| detect::filter(object, Feature::Mirrors)),
    row(
        Feature::Cors,
        "`CORS`",
        Full,
        Ignored("proxyless gRPC does not use CORS"),
    )
    .with_detector(|object| detect::filter(object, Feature::Cors)),
    row(
        Feature::ConsumerRoutes,
        "consumer routes (in the client's namespace, for a `Service` in another); multiple parents; parent ports",
        Full,
        Full,
    ),
    row(
        Feature::Authorization,
        "`AuthorizationPolicy`: allow and deny by identity, namespace, port, method and path; opaque connections are authorized before they reach the application",
        Full,
        Full,
    ),
    row(
        Feature::DeniedPaths,
        "`AuthorizationPolicy`: paths in a `Deny` policy",
        Partial(
            "Envoy also denies any path that percent-encodes a character of a denied path (such as `%2F`), or has `;` where a denied path has `/`, because an application might treat it as the denied path",
        ),
        Full,
    )
    .with_detector(detect::denied_paths),
    row(
        Feature::AuditMode,
        "`AuthorizationPolicy.audit`, `MeshSettings.defaultAuthorization: Audit`",
        Partial("would-be denials are counted without a name, and are not logged"),
        Ignored("would-be denials are allowed and not reported"),
    )
    .with_detector(detect::audit_mode),
    row(
        Feature::PlainText,
        "`MeshSettings.mtls`: accepting plaintext in `Permissive` mode",
        Full,
        Ignored("proxyless gRPC servers accept only mutual TLS"),
    )
    .with_detector(detect::plaintext),
    row(
        Feature::AccessLogs,
        "`accessLog` of `Workload` and `MeshSettings`",
        Partial(
            "changing it closes opaque connections after Envoy's drain time; clients rejected during the TLS handshake are not logged",
        ),
        Ignored("not applicable to proxyless gRPC"),
    )
    .with_detector(detect::access_log),
    row(
        Feature::RevokedIdentities,
        "revoking an identity (`maille ca revoke`), including its open connections",
        Partial("the opaque connections and WebSockets of all clients are closed, not only those of the revoked identity"),
        Partial("calls in flight continue for up to ten minutes"),
    ),
    row(
        Feature::RevokedCertificates,
        "revoking a single certificate",
        Partial("as for an identity, but servers are checked only by identity, not by certificate"),
        Ignored("gRPC cannot reject individual certificates; `maille ca revoke` warns about this and names the identity to revoke instead"),
    ),
    row(
        Feature::Upstreams,
        "`Workload.upstreams`",
        Full,
        Ignored("proxyless gRPC calls Services by name"),
    )
    .with_detector(detect::upstreams),
    row(
        Feature::Timeouts,
        "`TrafficPolicy.timeout`",
        Full,
        Full,
    ),
    row(
        Feature::ConnectTimeouts,
        "`TrafficPolicy.connectTimeout`",
        Full,
        Ignored("gRPC uses its own connect timeout"),
    )
    .with_detector(|object| {
        detect::policy(object, "connectTimeout", |spec| {
            spec.connect_timeout.is_some()
        })
    }),
    row(
        Feature::RequestLimits,
        "`TrafficPolicy.limits.maxRequests`",
        Full,
        Full,
    ),
    row(
        Feature::ConnectionLimits,
        "`TrafficPolicy.limits`: `maxConnections`, `maxPendingRequests`",
        Full,
        Ignored("gRPC limits only requests, to 1,024 by default"),
    )
    .with_detector(|object| {
        detect::policy(object, "limits", |spec| {
            spec.limits.is_some_and(|limits| {
                limits.max_connections.is_some() || limits.max_pending_requests.is_some()
            })
        })
    }),
    row(
        Feature::Ejection,
        "`TrafficPolicy.ejection` (outlier detection)",
        Full,
        Partial(
            "an endpoint is ejected if all its calls in an interval fail and there were at least `consecutiveErrors` of them; a sole endpoint is never ejected",
        ),
    )
    .with_detector(|object| detect::policy(object, "ejection", |spec| spec.ejection.is_some())),
    row(
        Feature::Retries,
        "`TrafficPolicy.retries`: attempts, backoff, retries on gRPC status codes",
        Full,
        Full,
    ),
    row(
        Feature::RetryBudgets,
        "`TrafficPolicy.retries.budget`",
        Full,
        Ignored("gRPC has no retry budget"),
    )
    .with_detector(|object| {
        detect::policy(object, "retries.budget", |spec| {
            let retries = spec.retries.as_ref();
            retries.is_some_and(|retries| retries.budget.is_some())
        })
    }),
    row(
        Feature::HttpStatuses,
        "`TrafficPolicy.retries.on`: HTTP status codes, `gateway-error`, `5xx`",
        Full,
        Ignored("gRPC retries only on gRPC status codes"),
    )
    .with_detector(|object| {
        detect::retry_condition(object, |on| {
            matches!(
                on,
                RetryOn::ServerError | RetryOn::GatewayError | RetryOn::Status(_)
            )
        })
    }),
    row(
        Feature::Resets,
        "`TrafficPolicy.retries.on`: `reset`, `refused-stream`",
        Partial(
            "a client-side Envoy treats a refused stream as a reset too; a server-side Envoy turns both into a 503 response, which only `gateway-error` matches",
        ),
        Ignored("gRPC retries only calls that certainly did not reach the server, and does so automatically"),
    )
    .with_detector(|object| {
        detect::retry_condition(object, |on| {
            matches!(on, RetryOn::Reset | RetryOn::RefusedStream)
        })
    }),
    row(
        Feature::RoundRobin,
        "load balancing: `roundRobin`",
        Full,
        Full,
    ),
    row(
        Feature::RingHash,
        "load balancing: `ringHash` by a header",
        Full,
        Full,
    ),
    row(
        Feature::ClientAddresses,
        "load balancing by client address: `Service.sessionAffinity: ClientIP`, `ringHash` without a header",
        Full,
        Partial("proxyless gRPC does not hash its address, and picks endpoints at random"),
    )
    .with_detector(detect::client_ip_hash),
    row(
        Feature::LeastRequest,
        "load balancing: `leastRequest`, `maglev`",
        Full,
        Ignored("proxyless gRPC uses `roundRobin` and `ringHash`, respectively"),
    )
    .with_detector(|object| {
        detect::balancer(object, |balancer| {
            matches!(balancer.algorithm, Algorithm::LeastRequest | Algorithm::Maglev)
        })
    }),
    row(
        Feature::PeakEwma,
        "load balancing: `peakEwma`",
        Ignored("Envoy uses `leastRequest` instead"),
        Ignored("proxyless gRPC uses `roundRobin` instead"),
    )
    .with_detector(|object| detect::balancer(object, |balancer| balancer.algorithm == Algorithm::PeakEwma)),
    row(
        Feature::Locality,
        "locality-aware load balancing",
        Full,
        Partial("more distant endpoints are used only when no nearer endpoint is healthy"),
    ),
    row(
        Feature::Telemetry,
        "error details and metrics",
        Partial(
            "Envoy's own error messages, without the `maille-error` header; the agent exports Envoy's counters under Maille's metric names, without peer, route and gRPC status labels",
        ),
        Partial("errors are gRPC status codes; the application provides its own metrics"),
    ),
    row(
        Feature::LoadReports,
        "load reports for `maille stat`: requests by Service and port, failures, requests in flight, connections",
        Partial(
            "no latencies; requests in the first seconds after Envoy discovers a Service may be missing",
        ),
        Partial("no latencies and no opaque connections"),
    ),
    row(
        Feature::Agent,
        "DNS, application health checks and registration (provided by the agent for Envoy and gRPC)",
        Full,
        Full,
    ),
];
