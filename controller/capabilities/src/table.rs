//! The feature support table for Envoy and proxyless gRPC. The native proxy supports every feature.

mod re2_limits;

use super::SupportLevel::{self, Full, Ignored, Partial, Rejected};
use super::feature::{FeatureRow, features};
use super::{detect, faults, jwt, rate_limits};
use controller_model::Kind;
use controller_model::kinds::route::http::Filter;
use controller_model::kinds::traffic_policy::{Algorithm, RetryOn};

impl Feature {
    /// Returns the feature that a filter belongs to.
    pub const fn from_filter(filter: &Filter) -> Self {
        match filter {
            Filter::RequestHeaderModifier { .. } | Filter::ResponseHeaderModifier { .. } => {
                Self::HeaderChanges
            }
            Filter::RequestRedirect { .. } => Self::Redirects,
            Filter::UrlRewrite { .. } => Self::Rewrites,
            Filter::RequestMirror { .. } => Self::Mirrors,
            Filter::Cors { .. } => Self::Cors,
            Filter::ExternalAuth { .. } => Self::GatewayAuth,
        }
    }
}

const TOO_MANY_REPETITIONS: SupportLevel = Partial(
    "the client rejects all routes of the port and keeps its previous configuration (see `maille proxies`); use fewer repetitions, or split the rule",
);

features! {
    Ports {
        label: "`Service`: ports, `targetPort` by number and name, `appProtocol`",
        envoy: Full,
        grpc: Partial("only ports that can carry HTTP; once a Service has a meshed endpoint that has been healthy, its unmeshed endpoints are not used"),
    }
    HttpMatches {
        label: "`HTTPRoute`: matches on path, method, headers and query",
        envoy: Full,
        grpc: Partial(
            "every call is a POST without a query, with the headers that the application sets; matches that require anything else are ignored",
        ),
    }
    LongExpressions {
        label: "regular expressions with more than 1,000 repetitions (nested counts are multiplied)",
        envoy: TOO_MANY_REPETITIONS,
        grpc: TOO_MANY_REPETITIONS,
        detect: re2_limits::repeats_too_often,
    }
    Weights {
        label: "`HTTPRoute`: weights, `timeouts.request`",
        envoy: Full,
        grpc: Full,
    }
    AttemptLimits {
        label: "per-attempt timeouts (`timeouts.backendRequest`, `retries.perTryTimeout`)",
        envoy: Full,
        grpc: Partial("applied only if retries are disabled"),
        detect: detect::per_try_timeout,
    }
    RetriedBodies {
        label: "`timeouts.backendRequest` for a response's body, if there are retries",
        envoy: Partial("the body may take the time that remains of all attempts together"),
        grpc: Partial("only `timeouts.request` applies"),
        detect: detect::retried_backend_timeout,
    }
    RouteRetries {
        label: "`HTTPRoute`: `retry`",
        envoy: Partial("`backoff` is not a minimum: Envoy's delay is random, and may be shorter"),
        grpc: Partial(
            "calls are retried only if the rule or the route's label names POST, and then on `UNAVAILABLE`, whatever `codes` lists; the delay may be shorter than `backoff`",
        ),
        detect: detect::route_retry,
    }
    SessionPersistence {
        label: "`HTTPRoute`, `GRPCRoute`: `sessionPersistence`",
        envoy: Partial(
            "a session does not override the weights of several backends; `absoluteTimeout` always makes the cookie permanent, and does not apply to `type: Header`",
        ),
        grpc: Ignored("calls are balanced as usual; use `ringHash` by a header instead"),
        detect: detect::session_persistence,
    }
    Redirects {
        label: "`RequestRedirect`",
        envoy: Full,
        grpc: Rejected("matching calls fail with `UNAVAILABLE`"),
        detect: |object| detect::filter(object, Feature::Redirects),
    }
    Rewrites {
        label: "`URLRewrite`",
        envoy: Full,
        grpc: Rejected("matching calls fail with `UNAVAILABLE` rather than being sent without the rewrite"),
        detect: |object| detect::filter(object, Feature::Rewrites),
    }
    HeaderChanges {
        label: "`RequestHeaderModifier`, `ResponseHeaderModifier`",
        envoy: Full,
        grpc: Ignored("proxyless gRPC sends the application's headers unchanged"),
        detect: |object| detect::filter(object, Feature::HeaderChanges),
    }
    GrpcRoutes {
        label: "`GRPCRoute`: matches on service, method and headers; weights",
        envoy: Full,
        grpc: Full,
    }
    TcpRoutes {
        label: "`TCPRoute`: weights",
        envoy: Full,
        grpc: Partial("proxyless gRPC splits calls, not connections"),
        detect: |object| detect::kind(object, Kind::TcpRoute),
    }
    TlsRoutes {
        label: "`TLSRoute`: hostnames, weights",
        envoy: Full,
        grpc: Rejected("proxyless gRPC sends no server name to match, so calls fail with `UNAVAILABLE`"),
        detect: |object| detect::kind(object, Kind::TlsRoute),
    }
    OpenConnections {
        label: "keeping connections open when a `TCPRoute` or `TLSRoute` changes",
        envoy: Partial(
            "adding a port's first such route, deleting one, or changing its hostnames closes connections after Envoy's drain time",
        ),
        grpc: Partial("not applicable to proxyless gRPC"),
    }
    Mirrors {
        label: "`RequestMirror`",
        envoy: Full,
        grpc: Ignored("calls are not mirrored"),
        detect: |object| detect::filter(object, Feature::Mirrors),
    }
    MirrorsWithBackendHeaders {
        label: "`RequestMirror` in a rule whose backends add request headers",
        envoy: Ignored(
            "Envoy would send those headers to the mirror too, so it mirrors nothing",
        ),
        grpc: Ignored("calls are not mirrored"),
        detect: detect::mirror_with_backend_headers,
    }
    Cors {
        label: "`CORS`",
        envoy: Full,
        grpc: Ignored("proxyless gRPC does not use CORS"),
        detect: |object| detect::filter(object, Feature::Cors),
    }
    ConsumerRoutes {
        label: "consumer routes (in the client's namespace, for a `Service` in another); multiple parents; parent ports",
        envoy: Full,
        grpc: Full,
    }
    Authorization {
        label: "`AuthorizationPolicy`: allow and deny by identity, namespace, port, method and path; opaque connections are authorized before they reach the application",
        envoy: Full,
        grpc: Full,
    }
    AuthorizationConditions {
        label: "`AuthorizationPolicy`: hosts, headers and negation",
        envoy: Full,
        grpc: Full,
    }
    SourceNetworks {
        label: "`AuthorizationPolicy`: `networks`, `notNetworks`",
        envoy: Partial(
            "only for HTTP; on an opaque connection, an `Allow` rule with networks never matches, and a `Deny` rule matches every address",
        ),
        grpc: Full,
        detect: detect::source_networks,
    }
    DeniedPaths {
        label: "`AuthorizationPolicy`: `paths` in a `Deny` policy, `notPaths` in an `Allow` policy",
        envoy: Partial(
            "Envoy also denies any path that percent-encodes a character of a denied path (such as `%2F`), or has `;` where a denied path has `/`, because an application might treat it as the denied path",
        ),
        grpc: Full,
        detect: detect::denied_paths,
    }
    OpenStreams {
        label: "closing the WebSockets, opaque connections and other open streams that a new policy denies",
        envoy: Partial("open streams continue unless the port denies everything, and then close after Envoy's drain time; a connection can outlive its client's certificate; a stream's HTTP/2 trailers may have a forged `x-forwarded-client-cert` or `l5d-client-id`"),
        grpc: Partial("calls in flight continue for up to ten minutes"),
        detect: detect::denying_policy,
    }
    AuditMode {
        label: "`AuthorizationPolicy.audit`, `MeshSettings.defaultAuthorization: Audit`",
        envoy: Partial("would-be denials are counted without a name, and are not logged"),
        grpc: Ignored("would-be denials are allowed and not reported"),
        detect: detect::audit_mode,
    }
    Jwt {
        label: "`JWTPolicy`",
        envoy: Partial(
            "some missing or invalid tokens, and other spellings of a claim header, get 403; a correctly signed token also passes with an empty `kid` or malformed JSON; on an exempt path, one that Envoy cannot parse matches no `Deny` rule on claims; the tokens of later `tokenSources` are removed even if the first is invalid",
        ),
        grpc: Partial("tokens cannot be verified, so every call that needs one is denied"),
        detect: |object| detect::kind(object, Kind::JwtPolicy),
    }
    ExternalAuth {
        label: "`ExternalAuthPolicy`",
        envoy: Partial(
            "`signInUrl` is ignored; all checks go to the backend that has the most weight in the authorizer's routes; a request that already has one of `allowedResponseHeaders` gets 403; there is one check for a request, so the authorizer must itself resolve `;` and escapes such as `%2F` in the path, and ignore the case and a final dot of the host",
        ),
        grpc: Partial("no check can be sent, so every call to the port is denied"),
        detect: |object| detect::kind(object, Kind::ExternalAuthPolicy),
    }
    GatewayAuth {
        label: "`BasicAuthPolicy`, and the `ExternalAuth` filter",
        envoy: Rejected("only gateways support these"),
        grpc: Rejected("only gateways support these"),
    }
    ServiceExport {
        label: "`ServiceExport`",
        envoy: Ignored("the endpoint is not exported, and rejects callers from peered meshes"),
        grpc: Ignored("the endpoint is not exported, and rejects callers from peered meshes"),
        detect: |object| detect::kind(object, Kind::ServiceExport),
    }
    ServiceImport {
        label: "`ServiceImport`, and `TrafficPolicy`: `failover`",
        envoy: Partial("only the endpoints in the client's own mesh are used"),
        grpc: Partial("only the endpoints in the client's own mesh are used"),
        detect: super::peering::remote_destination,
    }
    JwtKeyRefresh {
        label: "`JWTPolicy`: refreshing the keys on an unknown `kid`",
        envoy: Ignored(
            "new keys arrive after `refreshInterval`, or when a native sidecar meets one",
        ),
        grpc: Ignored("proxyless gRPC verifies no tokens"),
        detect: jwt::fetched_keys,
    }
    JwtClaims {
        label: "`AuthorizationPolicy`: `claims`",
        envoy: Full,
        grpc: Partial("every call is treated as one without a token"),
        detect: jwt::claims,
    }
    PlainText {
        label: "`MeshSettings.mtls`: accepting plaintext in `Permissive` mode",
        envoy: Full,
        grpc: Ignored("proxyless gRPC servers accept only mutual TLS"),
        detect: detect::plaintext,
    }
    AccessLogs {
        label: "`accessLog` of `Workload` and `MeshSettings`",
        envoy: Partial(
            "changing it closes opaque connections after Envoy's drain time; clients rejected during the TLS handshake are not logged",
        ),
        grpc: Ignored("not applicable to proxyless gRPC"),
        detect: detect::access_log,
    }
    OutboundAccessLogs {
        label: "`MeshSettings.accessLog.outbound`",
        envoy: Ignored("only inbound traffic is logged"),
        grpc: Ignored("not applicable to proxyless gRPC"),
        detect: detect::outbound_access_log,
    }
    Tracing {
        label: "`MeshSettings.tracing`",
        envoy: Partial(
            "needs Envoy 1.40; B3 headers are not read; spans have only some of OpenTelemetry's attributes, and each outbound request has an additional server span",
        ),
        grpc: Ignored("a proxyless gRPC application creates its own spans"),
        detect: detect::tracing,
    }
    RevokedIdentities {
        label: "revoking an identity (`maille ca revoke`), including its open connections",
        envoy: Partial("the opaque connections and WebSockets of all clients are closed, not only those of the revoked identity"),
        grpc: Partial("calls in flight continue for up to ten minutes"),
    }
    RevokedCertificates {
        label: "revoking a single certificate",
        envoy: Partial("as for an identity, but servers are checked only by identity, not by certificate"),
        grpc: Ignored("gRPC cannot reject individual certificates; `maille ca revoke` warns about this and names the identity to revoke instead"),
    }
    Upstreams {
        label: "`Workload.upstreams`",
        envoy: Full,
        grpc: Ignored("proxyless gRPC calls Services by name"),
        detect: detect::upstreams,
    }
    Timeouts {
        label: "`TrafficPolicy.timeout`",
        envoy: Full,
        grpc: Full,
    }
    ClosedConnections {
        label: "`TrafficPolicy.closeConnections`",
        envoy: Ignored("Envoy keeps its connections to an endpoint that has left"),
        grpc: Ignored("gRPC has no opaque connections, and its calls in flight finish"),
        detect: detect::close_connections,
    }
    UnhealthyFallback {
        label: "using unhealthy hosts while none is healthy: for requests, and with `maille.dev/unhealthy-fallback` for opaque connections",
        envoy: Full,
        grpc: Ignored("calls fail with `UNAVAILABLE`"),
    }
    UnmeshedProtocols {
        label: "converting requests to the `appProtocol` of a `Workload` without a sidecar",
        envoy: Partial("all endpoints of the port get that HTTP version; if its unmeshed ones differ, all get the client's"),
        grpc: Ignored("gRPC always uses HTTP/2"),
    }
    ConnectTimeouts {
        label: "`TrafficPolicy.connectTimeout`",
        envoy: Full,
        grpc: Ignored("gRPC uses its own connect timeout"),
        detect: |object| {
            detect::policy(object, "connectTimeout", |spec| {
                spec.connect_timeout.is_some()
            })
        },
    }
    RequestLimits {
        label: "`TrafficPolicy.limits.maxRequests`",
        envoy: Full,
        grpc: Full,
    }
    ConnectionLimits {
        label: "`TrafficPolicy.limits`: `maxConnections`, `maxPendingRequests`",
        envoy: Full,
        grpc: Ignored("gRPC limits only requests, to 1,024 by default"),
        detect: |object| {
            detect::policy(object, "limits", |spec| {
                spec.limits.is_some_and(|limits| {
                    limits.max_connections.is_some() || limits.max_pending_requests.is_some()
                })
            })
        },
    }
    Ejection {
        label: "`TrafficPolicy.ejection` (outlier detection)",
        envoy: Full,
        grpc: Partial(
            "an endpoint is ejected if all its calls in an interval fail and there were at least `consecutiveErrors` of them; a sole endpoint is never ejected",
        ),
        detect: |object| detect::policy(object, "ejection", |spec| spec.ejection.is_some()),
    }
    Retries {
        label: "`TrafficPolicy.retries`: attempts, backoff, retries on gRPC status codes",
        envoy: Full,
        grpc: Full,
    }
    ManyRetries {
        label: "more than four retries (`retries.attempts`, a rule's `retry.attempts`)",
        envoy: Full,
        grpc: Partial("calls are retried at most four times"),
        detect: detect::many_retries,
    }
    RetryBudgets {
        label: "`TrafficPolicy.retries.budget`",
        envoy: Full,
        grpc: Ignored("gRPC has no retry budget"),
        detect: |object| {
            detect::policy(object, "retries.budget", |spec| {
                let retries = spec.retries.as_ref();
                retries.is_some_and(|retries| retries.budget.is_some())
            })
        },
    }
    HttpStatuses {
        label: "`TrafficPolicy.retries.on`: HTTP status codes, `gateway-error`, `5xx`",
        envoy: Full,
        grpc: Ignored("gRPC retries only on gRPC status codes"),
        detect: |object| {
            detect::retry_condition(object, |on| {
                matches!(
                    on,
                    RetryOn::ServerError | RetryOn::GatewayError | RetryOn::Status(_)
                )
            })
        },
    }
    Resets {
        label: "`TrafficPolicy.retries.on`: `reset`, `refused-stream`",
        envoy: Partial(
            "a client-side Envoy treats a refused stream as a reset too, and with a per-attempt timeout retries a reset only before it has sent the request; a server-side Envoy turns both into a 503 response, which only `gateway-error` matches",
        ),
        grpc: Ignored("gRPC retries only calls that certainly did not reach the server, and does so automatically"),
        detect: |object| {
            detect::retry_condition(object, |on| {
                matches!(on, RetryOn::Reset | RetryOn::RefusedStream)
            })
        },
    }
    Faults {
        label: "`FaultPolicy`: `delay`, `abort`, `headers`",
        envoy: Partial(
            "faults are injected once for each request, so retries and per-attempt timeouts do not see them",
        ),
        grpc: Partial("faults are injected once for each call, so retries do not see them"),
        detect: |object| detect::kind(object, Kind::FaultPolicy),
    }
    FaultResets {
        label: "`FaultPolicy.reset`",
        envoy: Partial("injected as an abort with status 503"),
        grpc: Partial("injected as an abort with `UNAVAILABLE`"),
        detect: |object| faults::field(object, "reset", |spec| spec.reset.is_some()),
    }
    FaultExpiry {
        label: "`FaultPolicy.expiresAt`",
        envoy: Full,
        grpc: Partial("the controllers end the faults, so they continue while the controllers are down"),
        detect: |object| faults::field(object, "expiresAt", |spec| spec.expires_at.is_some()),
    }
    RateLimits {
        label: "`RateLimitPolicy`",
        envoy: Partial(
            "needs Envoy 1.40; each port has its own buckets, and a change to its policies refills them; a rule's query conditions are ignored; some spellings of a header's name, of a very long path or value, or of one that a regular expression matches, are not counted",
        ),
        grpc: Ignored("a proxyless gRPC server cannot limit rates"),
        detect: rate_limits::enforced,
    }
    MeshRateLimits {
        label: "`RateLimitPolicy` with `scope: Mesh`",
        envoy: Partial(
            "each Envoy gets the limit divided by the number of ready replicas, whatever its demand; a change of that number refills its buckets",
        ),
        grpc: Ignored("as for any `RateLimitPolicy`"),
        detect: rate_limits::mesh_wide,
    }
    RateLimitAudit {
        label: "`RateLimitPolicy.audit`",
        envoy: Partial("needs Envoy 1.40; the metrics do not name the policy, and `maille authz` omits excess requests"),
        grpc: Ignored("excess calls are allowed and not reported"),
        detect: rate_limits::audited,
    }
    EgressModes {
        label: "`MeshSettings.egress`",
        envoy: Partial(
            "`Audit` acts as `Allow`; `Deny` also blocks pods that are dialled by address, unless they are behind a headless Service, and TCP to an unlisted name server; blocked hosts are not reported",
        ),
        grpc: Ignored("no proxy sees the application's other connections; restrict them with a firewall"),
        detect: detect::egress_modes,
    }
    ExternalServices {
        label: "`ExternalService`",
        envoy: Partial(
            "Envoy chooses among a host's addresses itself; wildcard hosts and the hosts of `tcp` ports count as unlisted; a `TCPRoute` or `TLSRoute` does not attach; statistics do not name the hosts",
        ),
        grpc: Ignored("the application connects directly, and calls that a route sends to an ExternalService fail"),
        detect: |object| detect::kind(object, Kind::ExternalService),
    }
    EgressGateway {
        label: "`ExternalService`: `gateway`",
        envoy: Partial(
            "all traffic to the hosts fails; on a `tcp` port, so does that to other servers",
        ),
        grpc: Ignored("the application connects directly, and so bypasses the gateway"),
    }
    ExternalBackends {
        label: "a route from a Service to an `ExternalService` of the same namespace",
        envoy: Partial(
            "clients in other namespaces cannot reach that backend, because Envoy does not check the addresses of its hosts; move the ExternalService to `maille-system`",
        ),
        grpc: Partial("calls to that backend fail"),
        detect: detect::namespaced_external_backend,
    }
    TlsOrigination {
        label: "`BackendTLSPolicy` for an `ExternalService`",
        envoy: Partial(
            "requests to wildcard hosts fail with status 503; a certificate needs a subject alternative name; `System` requires the file `/etc/ssl/certs/ca-certificates.crt`",
        ),
        grpc: Ignored("the application connects directly, and must use TLS itself"),
        detect: |object| detect::kind(object, Kind::BackendTlsPolicy),
    }
    RoundRobin {
        label: "load balancing: `roundRobin`, the default",
        envoy: Partial("a failing endpoint keeps its share, unless `ejection` is set"),
        grpc: Partial("a failing endpoint keeps its share, unless `ejection` is set"),
    }
    RingHash {
        label: "load balancing: `ringHash` by a header",
        envoy: Full,
        grpc: Full,
    }
    ClientAddresses {
        label: "load balancing by client address: `Service.sessionAffinity: ClientIP`, `ringHash` without a header",
        envoy: Full,
        grpc: Partial("proxyless gRPC does not hash its address, and picks endpoints at random"),
        detect: detect::client_ip_hash,
    }
    LeastRequest {
        label: "load balancing: `leastRequest`, `maglev`",
        envoy: Full,
        grpc: Ignored("proxyless gRPC uses `roundRobin` and `ringHash`, respectively"),
        detect: |object| {
            detect::balancer(object, |balancer| {
                matches!(balancer.algorithm, Some(Algorithm::LeastRequest | Algorithm::Maglev))
            })
        },
    }
    PeakEwma {
        label: "load balancing: `peakEwma`",
        envoy: Ignored("Envoy uses `roundRobin` instead"),
        grpc: Ignored("proxyless gRPC uses `roundRobin` instead"),
        detect: |object| {
            detect::balancer(object, |balancer| balancer.algorithm == Some(Algorithm::PeakEwma))
        },
    }
    SlowStart {
        label: "load balancing: `slowStart`",
        envoy: Full,
        grpc: Ignored("a new endpoint gets its full share at once"),
        detect: |object| {
            detect::policy(object, "balancer.slowStart", |spec| {
                spec.balancer.as_ref().is_some_and(|it| it.slow_start.is_some())
            })
        },
    }
    Locality {
        label: "locality-aware load balancing",
        envoy: Full,
        grpc: Partial("more distant endpoints are used only when no nearer endpoint is healthy"),
    }
    Telemetry {
        label: "error details and metrics",
        envoy: Partial(
            "Envoy's own error messages, with the `maille-error` header only on a policy's 401, 403 and 429; the agent exports Envoy's counters under Maille's metric names, without peer, route and gRPC status labels",
        ),
        grpc: Partial("errors are gRPC status codes; the application provides its own metrics"),
    }
    LoadReports {
        label: "statistics of outbound traffic (`maille stat`, `edges`, `routes`, the dashboard)",
        envoy: Partial(
            "counts by Service only, with each attempt as a request; no latencies, routes or bytes; requests in the first seconds after Envoy discovers a Service may be missing",
        ),
        grpc: Partial("counts by Service only, with each attempt as a request; no latencies or routes"),
    }
    InboundReports {
        label: "statistics of inbound traffic (`maille stat`, `edges`, `authz`, the dashboard)",
        envoy: Partial("only what meshed clients report: no plaintext clients or policies, and only the denials that native proxies get"),
        grpc: Partial("only what meshed clients report: no denials or policies"),
    }
    Tap {
        label: "`maille tap`, `maille top`",
        envoy: Ignored("tap the native sidecar at the other end instead"),
        grpc: Ignored("tap the native sidecar at the other end instead"),
    }
    Outages {
        label: "starting while no controller is reachable",
        envoy: Partial("the agent serves what Envoy last accepted, unless more than endpoints and trust has changed while Envoy was stopped"),
        grpc: Partial("as for Envoy, and only for targets that the application has called before"),
    }
    Maintenance {
        label: "`maille maintenance`: waiting for a host's open requests",
        envoy: Partial("only those from native proxies are known"),
        grpc: Partial("only those from native proxies are known"),
    }
    Agent {
        label: "DNS, application health checks and registration (provided by the agent for Envoy and gRPC)",
        envoy: Full,
        grpc: Full,
    }
}
