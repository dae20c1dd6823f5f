//! The table: what can be written, and how Envoys and gRPC programs keep it. The native proxy keeps everything.

use super::Kept::{self, LeftOut, Otherwise, Refused, Wholly};
use super::feature::{Feature, Row, row};
use super::{detect, re2_limits};
use crate::model::Kind;
use crate::model::kinds::traffic_policy::{Algorithm, RetryOn};

/// Each row stands where its feature does.
const _: () = {
    let mut at = 0;
    while at < TABLE.len() {
        assert!(TABLE[at].feature as usize == at);
        at += 1;
    }
};

const TOO_OFTEN: Kept = Otherwise(
    "the client rejects all routes of the port and keeps its previous configuration (see `maille proxies`); use fewer repetitions, or split the rule",
);

pub(crate) static TABLE: [Row; Feature::Agent as usize + 1] = [
    row(
        Feature::Ports,
        "`Service`: ports, `targetPort` by number and name, `appProtocol`",
        Wholly,
        Otherwise("only ports that can carry HTTP; if a Service has meshed endpoints, its unmeshed endpoints are not used"),
    ),
    row(
        Feature::Requests,
        "`HTTPRoute`: matches on path, method, headers and query",
        Wholly,
        Otherwise(
            "every call is a POST without a query, with the headers that the application sets; matches that require anything else are ignored",
        ),
    ),
    row(
        Feature::LongExpressions,
        "regular expressions with more than 1,000 repetitions (nested counts are multiplied)",
        TOO_OFTEN,
        TOO_OFTEN,
    )
    .said(re2_limits::repeats_too_often),
    row(
        Feature::Weights,
        "`HTTPRoute`: weights, `timeouts.request`",
        Wholly,
        Wholly,
    ),
    row(
        Feature::AttemptLimits,
        "per-attempt timeouts (`timeouts.backendRequest`, `retries.perTryTimeout`)",
        Wholly,
        Otherwise("applied only if retries are disabled"),
    )
    .said(detect::attempt_limit),
    row(
        Feature::Redirects,
        "`RequestRedirect`",
        Wholly,
        Refused("matching calls fail with `UNAVAILABLE`"),
    )
    .said(|object| detect::filter(object, Feature::Redirects)),
    row(
        Feature::Rewrites,
        "`URLRewrite`",
        Wholly,
        Refused("matching calls fail with `UNAVAILABLE` rather than being sent without the rewrite"),
    )
    .said(|object| detect::filter(object, Feature::Rewrites)),
    row(
        Feature::HeaderChanges,
        "`RequestHeaderModifier`, `ResponseHeaderModifier`",
        Wholly,
        LeftOut("proxyless gRPC sends the application's headers unchanged"),
    )
    .said(|object| detect::filter(object, Feature::HeaderChanges)),
    row(
        Feature::Calls,
        "`GRPCRoute`: matches on service, method and headers; weights",
        Wholly,
        Wholly,
    ),
    row(
        Feature::TcpRoutes,
        "`TCPRoute`: weights",
        Wholly,
        Otherwise("proxyless gRPC splits calls, not connections"),
    )
    .said(|object| detect::kind(object, Kind::TcpRoute)),
    row(
        Feature::TlsRoutes,
        "`TLSRoute`: hostnames, weights",
        Wholly,
        Refused("proxyless gRPC sends no server name to match, so calls fail with `UNAVAILABLE`"),
    )
    .said(|object| detect::kind(object, Kind::TlsRoute)),
    row(
        Feature::OpenConnections,
        "keeping connections open when a `TCPRoute` or `TLSRoute` changes",
        Otherwise(
            "adding a port's first such route, deleting one, or changing its hostnames closes connections after Envoy's drain time",
        ),
        Otherwise("not applicable to proxyless gRPC"),
    ),
    row(
        Feature::Mirrors,
        "`RequestMirror`",
        Wholly,
        LeftOut("calls are not mirrored"),
    )
    .said(|object| detect::filter(object, Feature::Mirrors)),
    row(
        Feature::Cors,
        "`CORS`",
        Wholly,
        LeftOut("proxyless gRPC does not use CORS"),
    )
    .said(|object| detect::filter(object, Feature::Cors)),
    row(
        Feature::ConsumerRoutes,
        "consumer routes (in the client's namespace, for a `Service` in another); multiple parents; parent ports",
        Wholly,
        Wholly,
    ),
    row(
        Feature::Authorization,
        "`AuthorizationPolicy`: allow and deny by identity, namespace, port, method and path; opaque connections are authorized before they reach the application",
        Wholly,
        Wholly,
    ),
    row(
        Feature::DeniedPaths,
        "`AuthorizationPolicy`: paths in a `Deny` policy",
        Otherwise(
            "Envoy also denies any path that percent-encodes a character of a denied path (such as `%2F`), or has `;` where a denied path has `/`, because an application might treat it as the denied path",
        ),
        Wholly,
    )
    .said(detect::denied_paths),
    row(
        Feature::Rehearsals,
        "`AuthorizationPolicy.audit`, `MeshSettings.defaultAuthorization: Audit`",
        Otherwise("would-be denials are counted without a name, and are not logged"),
        LeftOut("would-be denials are allowed and not reported"),
    )
    .said(detect::rehearsal),
    row(
        Feature::PlainText,
        "`MeshSettings.mtls`: accepting plaintext in `Permissive` mode",
        Wholly,
        LeftOut("proxyless gRPC servers accept only mutual TLS"),
    )
    .said(detect::plain_text),
    row(
        Feature::AccessLogs,
        "`accessLog` of `Workload` and `MeshSettings`",
        Otherwise(
            "changing it closes opaque connections after Envoy's drain time; clients rejected during the TLS handshake are not logged",
        ),
        LeftOut("not applicable to proxyless gRPC"),
    )
    .said(detect::access_log),
    row(
        Feature::RevokedIdentities,
        "revoking an identity (`maille ca revoke`), including its open connections",
        Otherwise("the opaque connections and WebSockets of all clients are closed, not only those of the revoked identity"),
        Otherwise("calls in flight continue for up to ten minutes"),
    ),
    row(
        Feature::RevokedCertificates,
        "revoking a single certificate",
        Otherwise("as for an identity, but servers are checked only by identity, not by certificate"),
        LeftOut("gRPC cannot reject individual certificates; `maille ca revoke` warns about this and names the identity to revoke instead"),
    ),
    row(
        Feature::Upstreams,
        "`Workload.upstreams`",
        Wholly,
        LeftOut("proxyless gRPC calls Services by name"),
    )
    .said(detect::upstreams),
    row(
        Feature::Timeouts,
        "`TrafficPolicy.timeout`",
        Wholly,
        Wholly,
    ),
    row(
        Feature::ConnectTimeouts,
        "`TrafficPolicy.connectTimeout`",
        Wholly,
        LeftOut("gRPC uses its own connect timeout"),
    )
    .said(|object| {
        detect::policy(object, "connectTimeout", |spec| {
            spec.connect_timeout.is_some()
        })
    }),
    row(
        Feature::RequestLimits,
        "`TrafficPolicy.limits.maxRequests`",
        Wholly,
        Wholly,
    ),
    row(
        Feature::ConnectionLimits,
        "`TrafficPolicy.limits`: `maxConnections`, `maxPendingRequests`",
        Wholly,
        LeftOut("gRPC limits only requests, to 1,024 by default"),
    )
    .said(|object| {
        detect::policy(object, "limits", |spec| {
            spec.limits.is_some_and(|limits| {
                limits.max_connections.is_some() || limits.max_pending_requests.is_some()
            })
        })
    }),
    row(
        Feature::Ejection,
        "`TrafficPolicy.ejection` (outlier detection)",
        Wholly,
        Otherwise(
            "an endpoint is ejected if all its calls in an interval fail and there were at least `consecutiveErrors` of them; a sole endpoint is never ejected",
        ),
    )
    .said(|object| detect::policy(object, "ejection", |spec| spec.ejection.is_some())),
    row(
        Feature::Retries,
        "`TrafficPolicy.retries`: attempts, backoff, retries on gRPC status codes",
        Wholly,
        Wholly,
    ),
    row(
        Feature::RetryBudgets,
        "`TrafficPolicy.retries.budget`",
        Wholly,
        LeftOut("gRPC has no retry budget"),
    )
    .said(|object| {
        detect::policy(object, "retries.budget", |spec| {
            let retries = spec.retries.as_ref();
            retries.is_some_and(|retries| retries.budget.is_some())
        })
    }),
    row(
        Feature::HttpStatuses,
        "`TrafficPolicy.retries.on`: HTTP status codes, `gateway-error`, `5xx`",
        Wholly,
        LeftOut("gRPC retries only on gRPC status codes"),
    )
    .said(|object| {
        detect::retried(object, |on| {
            matches!(
                on,
                RetryOn::ServerError | RetryOn::GatewayError | RetryOn::Status(_)
            )
        })
    }),
    row(
        Feature::Resets,
        "`TrafficPolicy.retries.on`: `reset`, `refused-stream`",
        Otherwise(
            "a client-side Envoy treats a refused stream as a reset too; a server-side Envoy turns both into a 503 response, which only `gateway-error` matches",
        ),
        LeftOut("gRPC retries only calls that certainly did not reach the server, and does so automatically"),
    )
    .said(|object| {
        detect::retried(object, |on| {
            matches!(on, RetryOn::Reset | RetryOn::RefusedStream)
        })
    }),
    row(
        Feature::RoundRobin,
        "load balancing: `roundRobin`",
        Wholly,
        Wholly,
    ),
    row(
        Feature::RingHash,
        "load balancing: `ringHash` by a header",
        Wholly,
        Wholly,
    ),
    row(
        Feature::ClientAddresses,
        "load balancing by client address: `Service.sessionAffinity: ClientIP`, `ringHash` without a header",
        Wholly,
        Otherwise("proxyless gRPC does not hash its address, and picks endpoints at random"),
    )
    .said(detect::client_addresses),
    row(
        Feature::LeastRequest,
        "load balancing: `leastRequest`, `maglev`",
        Wholly,
        LeftOut("proxyless gRPC uses `roundRobin` and `ringHash`, respectively"),
    )
    .said(|object| {
        detect::balanced(object, |by| {
            matches!(by.algorithm, Algorithm::LeastRequest | Algorithm::Maglev)
        })
    }),
    row(
        Feature::PeakEwma,
        "load balancing: `peakEwma`",
        LeftOut("Envoy uses `leastRequest` instead"),
        LeftOut("proxyless gRPC uses `roundRobin` instead"),
    )
    .said(|object| detect::balanced(object, |by| by.algorithm == Algorithm::PeakEwma)),
    row(
        Feature::Places,
        "locality-aware load balancing",
        Wholly,
        Otherwise("more distant endpoints are used only when no nearer endpoint is healthy"),
    ),
    row(
        Feature::Telemetry,
        "error details and metrics",
        Otherwise(
            "Envoy's own error messages, without the `maille-error` header; the agent exports Envoy's counters under Maille's metric names, without peer, route and gRPC status labels",
        ),
        Otherwise("errors are gRPC status codes; the application provides its own metrics"),
    ),
    row(
        Feature::LoadReports,
        "load reports for `maille stat`: requests by Service and port, failures, requests in flight, connections",
        Otherwise(
            "no latencies; requests in the first seconds after Envoy discovers a Service may be missing",
        ),
        Otherwise("no latencies and no opaque connections"),
    ),
    row(
        Feature::Agent,
        "DNS, application health checks and registration (provided by the agent for Envoy and gRPC)",
        Wholly,
        Wholly,
    ),
];
