//! Checks each row of the capability table against the resources that each dialect receives.

use std::collections::BTreeMap;

use super::*;
use crate::cache::ResourceCache;
use crate::hashes::resource_hashes;
use controller_capabilities::{Feature, SupportLevel, TABLE, warnings};
use controller_model::command::{SetTrust, WriteObjects};
use controller_model::testing::instance;
use controller_model::{AnyObject, EnvoyListeners, Revocation, Root};

/// Port 81 has no declared protocol.
const WEB: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}, {name: any, port: 81, targetPort: 8080}]}
";
const GUEST: &str = "spiffe://test.mesh/ns/shop/sa/guest";

/// Returns a mesh with the service `web` and one of its workloads for each dialect.
pub(super) fn mesh() -> TestLog {
    let mut log = TestLog::new();
    let trust = SetTrust {
        roots: vec![Root {
            certificate: vec![7; 100].into(),
            ..Root::default()
        }],
        ..SetTrust::default()
    };
    log.run(Command::SetTrust(trust)).into_result().unwrap();
    log.put(WEB).into_result().unwrap();
    for dialect in Dialect::ALL {
        let registered = Command::Register(client(dialect, "eu/a"));
        log.run(registered).into_result().unwrap();
    }
    log
}

fn client(dialect: Dialect, locality: &str) -> Instance {
    let listeners = || EnvoyListeners {
        mesh: vec!["0.0.0.0:4743".to_owned()],
        outbound: vec!["127.0.0.1:4740".to_owned()],
    };
    Instance {
        name: Name::new("shop", dialect.name()),
        addresses: vec![format!("10.0.0.{}", dialect as u8 + 1)],
        mesh: dialect.mode() as i32,
        envoy: (dialect == Dialect::Envoy).then(|| Box::new(listeners())),
        locality: locality.to_owned(),
        identity: "spiffe://test.mesh/ns/shop/sa/web".to_owned(),
        ..instance(dialect.name(), 1)
    }
}

pub(super) fn manifest(kind: Kind, (namespace, name): (&str, &str), spec: &str) -> String {
    let (version, kind) = (kind.api_version(), kind.name());
    format!(
        "---\napiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"
    )
}

/// Returns the command that puts a route for `web` with one rule.
fn route(kind: Kind, port: u16, rule: &str) -> Command {
    let names = match kind {
        Kind::TlsRoute => "hostnames: [a.test], ",
        _ => "",
    };
    let spec = format!(
        "parentRefs: [{{kind: Service, name: web, port: {port}}}], {names}rules: [{{{rule}}}]"
    );
    puts(&manifest(kind, ("shop", "web"), &spec))
}

/// Returns a pair of commands, without and with a feature. Returns `None` for client-side features,
/// which need no xDS config.
fn example(feature: Feature) -> Option<[Command; 2]> {
    const HTTP_BACKEND: &str = "backendRefs: [{name: web, port: 80}]";
    const TCP_BACKEND: &str = "backendRefs: [{name: web, port: 81}]";
    let http_route = |rule: &str| route(Kind::HttpRoute, 80, &format!("{rule}{HTTP_BACKEND}"));
    let regex_routes = |texts: [&str; 2]| {
        texts.map(|text| {
            http_route(&format!(
                "matches: [{{path: {{type: RegularExpression, value: '{text}'}}}}], "
            ))
        })
    };
    let filter = |filter: &str| {
        [
            http_route(""),
            http_route(&format!("filters: [{filter}], ")),
        ]
    };
    let policies = |specs: [&str; 2]| {
        specs.map(|spec| {
            let spec = format!("targetRef: {{name: web}}, {spec}");
            puts(&manifest(Kind::TrafficPolicy, ("shop", "web"), &spec))
        })
    };
    let limited = |more: &str| policies(["timeout: 1s", &format!("timeout: 1s, {more}")]);
    let retries = |[first, other]: [&str; 2]| {
        let retries = |more: &str| format!("retries: {{attempts: 1, {more}}}");
        policies([&retries(first), &retries(other)])
    };
    let settings = |more: &str| {
        let name = ("maille-system", "default");
        ["mtls: {mode: Strict}", more].map(|spec| puts(&manifest(Kind::MeshSettings, name, spec)))
    };
    let faults = |more: &str| {
        let spec = format!("targetRef: {{name: web}}, {more}");
        puts(&manifest(Kind::FaultPolicy, ("shop", "web"), &spec))
    };
    let added = |more: String| [puts(WEB), puts(&more)];
    let rate_limit = |more: &str| {
        let spec = format!("targetRef: {{name: web}}, total: {{requests: 5}}, {more}");
        added(manifest(Kind::RateLimitPolicy, ("shop", "web"), &spec))
    };
    let revoked = |subject: &str, ends_at| {
        let revocation = Revocation {
            subject: subject.to_owned(),
            spiffe_id: GUEST.to_owned(),
            reason: "stolen".to_owned(),
            expires_at: ends_at,
            ..Revocation::default()
        };
        [puts(WEB), Command::Revoke(revocation)]
    };
    Some(match feature {
        Feature::Ports => added(WEB.replacen("8080", "9090", 1)),
        Feature::HttpMatches => [
            http_route(""),
            http_route("matches: [{path: {type: Exact, value: /a.B/C}}], "),
        ],
        Feature::LongExpressions => regex_routes(["/a", "/a{1001}"]),
        Feature::Weights => [http_route(""), http_route("timeouts: {request: 1s}, ")],
        Feature::AttemptLimits => [
            http_route(""),
            http_route("timeouts: {backendRequest: 1s}, "),
        ],
        // `backend_timeout_covers_the_body` tests this.
        Feature::RetriedBodies => return None,
        Feature::RouteRetries => {
            let post = "matches: [{method: POST}], ";
            [
                http_route(post),
                http_route(&format!("{post}retry: {{codes: [500]}}, ")),
            ]
        }
        Feature::SessionPersistence => [http_route(""), http_route("sessionPersistence: {}, ")],
        Feature::Redirects => {
            let rule =
                "filters: [{type: RequestRedirect, requestRedirect: {hostname: other.test}}]";
            [http_route(""), route(Kind::HttpRoute, 80, rule)]
        }
        Feature::Rewrites => filter("{type: URLRewrite, urlRewrite: {hostname: other.test}}"),
        Feature::HeaderChanges => {
            let change = "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [x-user]}}";
            let rule = format!("backendRefs: [{{name: web, port: 80, filters: [{change}]}}]");
            [http_route(""), route(Kind::HttpRoute, 80, &rule)]
        }
        Feature::Mirrors => {
            filter("{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 81}}}")
        }
        Feature::MirrorsWithBackendHeaders => {
            let set = "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-key, value: a}]}}";
            let mirror =
                "{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 81}}}";
            ["", mirror].map(|filter| {
                let backends = format!("backendRefs: [{{name: web, port: 80, filters: [{set}]}}]");
                route(
                    Kind::HttpRoute,
                    80,
                    &format!("filters: [{filter}], {backends}"),
                )
            })
        }
        Feature::Cors => filter("{type: CORS, cors: {allowOrigins: ['https://shop.example']}}"),
        Feature::GrpcRoutes => ["", "matches: [{method: {service: a.B}}], "]
            .map(|rule| route(Kind::GrpcRoute, 81, &format!("{rule}{HTTP_BACKEND}"))),
        Feature::TcpRoutes => [puts(WEB), route(Kind::TcpRoute, 81, TCP_BACKEND)],
        Feature::TlsRoutes => [puts(WEB), route(Kind::TlsRoute, 81, TCP_BACKEND)],
        Feature::ConsumerRoutes => {
            let web = "name: web, namespace: shop, port: 80";
            let spec = format!(
                "parentRefs: [{{kind: Service, {web}}}], rules: [{{timeouts: {{request: 1s}}, backendRefs: [{{{web}}}]}}]"
            );
            added(manifest(Kind::HttpRoute, ("desk", "web"), &spec))
        }
        Feature::AuthorizationConditions => {
            let spec = "action: Deny, rules: [{to: [{notHosts: [web.shop]}]}]";
            added(manifest(Kind::AuthorizationPolicy, ("shop", "web"), spec))
        }
        Feature::SourceNetworks => {
            let spec = "action: Deny, rules: [{from: [{networks: [10.0.0.0/8]}]}]";
            added(manifest(Kind::AuthorizationPolicy, ("shop", "web"), spec))
        }
        Feature::DeniedPaths => {
            let spec = "action: Deny, rules: [{to: [{paths: ['/admin/*']}]}]";
            added(manifest(Kind::AuthorizationPolicy, ("shop", "web"), spec))
        }
        Feature::Authorization | Feature::AuditMode => {
            let audit = feature == Feature::AuditMode;
            let spec = format!(
                "audit: {audit}, action: Deny, rules: [{{from: [{{namespaces: [guests]}}]}}]"
            );
            added(manifest(Kind::AuthorizationPolicy, ("shop", "web"), &spec))
        }
        Feature::OpenStreams => {
            let spec = "action: Deny, rules: [{}]";
            added(manifest(Kind::AuthorizationPolicy, ("shop", "web"), spec))
        }
        Feature::Jwt => {
            let spec = "targetRef: {name: web}, issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.example/keys'}]";
            added(manifest(Kind::JwtPolicy, ("shop", "web"), spec))
        }
        Feature::JwtKeyRefresh => return None,
        Feature::ExternalAuth => {
            let spec = "targetRef: {name: web, port: 80}, backendRef: {name: authz, port: 80}";
            let service = manifest(Kind::Service, ("shop", "authz"), "ports: [{port: 80}]");
            let policy = manifest(Kind::ExternalAuthPolicy, ("shop", "web"), spec);
            [puts(&service), puts(&(service.clone() + &policy))]
        }
        Feature::GatewayAuth => return None,
        // These need a peered mesh. See `peering`.
        Feature::ServiceExport | Feature::ServiceImport => return None,
        Feature::JwtClaims => {
            let spec = "rules: [{from: [{claims: [{name: sub, values: [ann]}]}]}]";
            added(manifest(Kind::AuthorizationPolicy, ("shop", "web"), spec))
        }
        Feature::PlainText => {
            settings("mtls: {mode: Strict, overrides: [{namespace: shop, mode: Permissive}]}")
        }
        Feature::AccessLogs => settings("mtls: {mode: Strict}, accessLog: {format: json}"),
        Feature::OutboundAccessLogs => ["false", "true"].map(|outbound| {
            let spec = format!("accessLog: {{format: json, outbound: {outbound}}}");
            puts(&manifest(
                Kind::MeshSettings,
                ("maille-system", "default"),
                &spec,
            ))
        }),
        Feature::Tracing => settings(
            "mtls: {mode: Strict}, tracing: {collector: {name: web, namespace: shop, port: 81}}",
        ),
        Feature::RevokedIdentities => revoked(GUEST, 0),
        Feature::RevokedCertificates => revoked(&"ab".repeat(32), 1_900_000_000),
        Feature::Upstreams => {
            let workloads = |spec: &str| {
                let first =
                    |dialect: Dialect| manifest(Kind::Workload, ("shop", dialect.name()), spec);
                puts(&Dialect::ALL.map(first).concat())
            };
            let upstream = "{listen: '127.0.0.1:7000', service: {name: web, port: 80}}";
            [
                workloads(""),
                workloads(&format!("upstreams: [{upstream}]")),
            ]
        }
        Feature::Timeouts => policies(["timeout: 1s", "timeout: 2s"]),
        Feature::ConnectTimeouts => limited("connectTimeout: 2s"),
        Feature::ClosedConnections => limited("closeConnections: true"),
        // These depend on the endpoints. The mesh tests in `fleet` cover them.
        Feature::UnhealthyFallback | Feature::UnmeshedProtocols => return None,
        Feature::RequestLimits => limited("limits: {maxRequests: 3}"),
        Feature::ConnectionLimits => limited("limits: {maxConnections: 3}"),
        Feature::Ejection => limited("ejection: {consecutiveErrors: 3}"),
        Feature::Retries => retries(["on: [internal]", "on: [unavailable]"]),
        Feature::ManyRetries => policies([
            "retries: {attempts: 4, on: [unavailable]}",
            "retries: {attempts: 5, on: [unavailable]}",
        ]),
        Feature::RetryBudgets => {
            retries(["on: [internal]", "on: [internal], budget: {percent: 5}"])
        }
        Feature::HttpStatuses => retries(["on: [internal]", "on: [internal, gateway-error]"]),
        Feature::Resets => retries(["on: [internal]", "on: [internal, reset]"]),
        Feature::Faults => [puts(WEB), faults("abort: {percent: 5, httpStatus: 500}")],
        Feature::FaultResets => [puts(WEB), faults("reset: {percent: 5}")],
        Feature::FaultExpiry => [
            faults("reset: {percent: 5}"),
            faults("reset: {percent: 5}, expiresAt: '2020-01-01T00:00:00Z'"),
        ],
        Feature::RateLimits => rate_limit("scope: Local"),
        Feature::MeshRateLimits => rate_limit("scope: Mesh"),
        Feature::RateLimitAudit => rate_limit("audit: true"),
        Feature::EgressModes => settings("mtls: {mode: Strict}, egress: {mode: Deny}"),
        Feature::ExternalServices => {
            let spec = "hosts: [api.test], ports: [{port: 443, appProtocol: tls}]";
            added(manifest(Kind::ExternalService, ("shop", "api"), spec))
        }
        // The hashes do not cover external clusters. `egress.rs` tests them.
        Feature::ExternalBackends | Feature::EgressGateway | Feature::TlsOrigination => {
            return None;
        }
        Feature::RoundRobin => policies([
            "balancer: {type: ringHash, hashHeader: x-user}",
            "balancer: {type: roundRobin}",
        ]),
        Feature::RingHash => policies([
            "balancer: {type: roundRobin}",
            "balancer: {type: ringHash, hashHeader: x-user}",
        ]),
        Feature::ClientAddresses => {
            added(WEB.replace("spec: {", "spec: {sessionAffinity: ClientIP, "))
        }
        Feature::LeastRequest => policies([
            "balancer: {type: roundRobin}",
            "balancer: {type: leastRequest}",
        ]),
        Feature::PeakEwma => {
            policies(["balancer: {type: roundRobin}", "balancer: {type: peakEwma}"])
        }
        Feature::SlowStart => policies([
            "balancer: {type: roundRobin}",
            "balancer: {type: roundRobin, slowStart: 30s}",
        ]),
        Feature::Locality => ["eu/a", "us/a"].map(|locality| {
            Command::Register(Instance {
                generation: 2,
                ..client(Dialect::Native, locality)
            })
        }),
        Feature::OpenConnections
        | Feature::Telemetry
        | Feature::LoadReports
        | Feature::InboundReports
        | Feature::Tap
        | Feature::Outages
        | Feature::Maintenance
        | Feature::Agent => {
            return None;
        }
    })
}

/// Returns the hashes of all resources of a dialect, by type.
fn dialect_hashes(dialect: Dialect, log: &TestLog) -> BTreeMap<String, String> {
    let cache = ResourceCache::new(&log.state);
    let mut hashes = resource_hashes(&cache, &cache.published());
    hashes.retain(|kind, _| match kind.split_once(' ') {
        Some((owner, _)) => owner == dialect.name(),
        None => dialect == Dialect::Native,
    });
    hashes
}

/// Returns whether `web` has a port on which every request fails.
fn rejects_all(dialect: Dialect, log: &TestLog) -> bool {
    let names = ["shop/web:80", "shop/web:81"].map(Arc::from);
    names.iter().any(|name| {
        let found = translate(dialect, log.state.mesh(), TypeUrl::Route, name, None).unwrap();
        let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
        let mut routes = decoded.virtual_hosts.iter().flat_map(|host| &host.routes);
        routes.all(|route| match route.action {
            Some(Action::NonForwardingAction(_)) => dialect == Dialect::Grpc,
            Some(Action::DirectResponse(_)) => dialect != Dialect::Grpc,
            _ => false,
        })
    })
}

#[test]
fn capability_table_matches_the_resources_sent() {
    for row in &TABLE {
        let Some(example) = example(row.feature) else {
            continue;
        };
        let [without, with] = example.map(|command| {
            let mut log = mesh();
            log.run(command).into_result().unwrap();
            log
        });
        for dialect in Dialect::ALL {
            let is_changed = dialect_hashes(dialect, &without) != dialect_hashes(dialect, &with);
            let support = row.feature.support(dialect);
            let is_rejected = matches!(support, SupportLevel::Rejected(_));
            let expected = (support.is_sent() || is_rejected, is_rejected);
            let found = (is_changed, rejects_all(dialect, &with));
            assert_eq!(found, expected, "{:?} {dialect:?}: {support}", row.feature);
        }
    }
}

#[test]
fn unsupported_features_produce_a_warning_on_write() {
    let log = mesh();
    let warns = |write: &WriteObjects, text: &str| {
        let objects = write.puts.iter();
        let objects = objects.map(|put| AnyObject::from_json(put.key.kind(), &put.json).unwrap());
        let mut messages = objects.flat_map(|object| warnings(log.state.mesh(), &object));
        messages.any(|(_, warning)| warning.starts_with(text))
    };
    for row in &TABLE {
        // Skip other commands: a revocation returns its own warnings.
        let Some([Command::WriteObjects(without), Command::WriteObjects(with)]) =
            example(row.feature)
        else {
            continue;
        };
        let support = Dialect::ALL.map(|dialect| row.feature.support(dialect));
        for support in support.into_iter().filter(|support| !support.is_sent()) {
            let text = format!("{}: {support}", row.label);
            let found = (warns(&without, &text), warns(&with, &text));
            assert_eq!(found, (false, true), "{text}");
        }
    }
}
