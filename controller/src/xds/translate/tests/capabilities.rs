//! Every row of the table beside what is sent: an example of it is told to each kind of client.

use std::collections::BTreeMap;

use super::*;
use crate::capabilities::{Feature, Kept, TABLE, warnings};
use crate::model::command::{SetTrust, WriteObjects};
use crate::model::tests::instance;
use crate::model::{AnyObject, EnvoyListeners, Revocation, Root};
use crate::xds::cache::Cache;
use crate::xds::hashes::resource_hashes;

/// Nobody has declared what is spoken at 81.
const WEB: &str = "
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}, {name: any, port: 81, targetPort: 8080}]}
";
const GUEST: &str = "spiffe://test.mesh/ns/shop/sa/guest";

/// The service, and behind it a client of each dialect.
fn mesh() -> Log {
    let mut log = Log::new();
    let trust = SetTrust {
        roots: vec![Root {
            certificate: vec![7; 100].into(),
            ..Root::default()
        }],
        ..SetTrust::default()
    };
    log.run(Command::SetTrust(trust)).accepted().unwrap();
    log.put(WEB).accepted().unwrap();
    for dialect in Dialect::ALL {
        let registered = Command::Register(client(dialect, "eu/a"));
        log.run(registered).accepted().unwrap();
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
        envoy: (dialect == Dialect::Envoy).then(listeners),
        locality: locality.to_owned(),
        identity: "spiffe://test.mesh/ns/shop/sa/web".to_owned(),
        ..instance(dialect.name(), 1)
    }
}

fn text(kind: Kind, (namespace, name): (&str, &str), spec: &str) -> String {
    let (version, kind) = (kind.api_version(), kind.name());
    format!(
        "---\napiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"
    )
}

/// A route of `web` with one rule.
fn route(kind: Kind, port: u16, rule: &str) -> Command {
    let names = match kind {
        Kind::TlsRoute => "hostnames: [a.test], ",
        _ => "",
    };
    let spec = format!(
        "parentRefs: [{{kind: Service, name: web, port: {port}}}], {names}rules: [{{{rule}}}]"
    );
    puts(&text(kind, ("shop", "web"), &spec))
}

/// What does not say it, and what does. Nothing where it is about the client itself, who is told nothing of it.
fn example(feature: Feature) -> Option<[Command; 2]> {
    const TO: &str = "backendRefs: [{name: web, port: 80}]";
    const OWN: &str = "backendRefs: [{name: web, port: 81}]";
    let requests = |rule: &str| route(Kind::HttpRoute, 80, &format!("{rule}{TO}"));
    let expressions = |texts: [&str; 2]| {
        texts.map(|text| {
            requests(&format!(
                "matches: [{{path: {{type: RegularExpression, value: '{text}'}}}}], "
            ))
        })
    };
    let filter = |filter: &str| [requests(""), requests(&format!("filters: [{filter}], "))];
    let policies = |specs: [&str; 2]| {
        specs.map(|spec| {
            let spec = format!("targetRef: {{name: web}}, {spec}");
            puts(&text(Kind::TrafficPolicy, ("shop", "web"), &spec))
        })
    };
    let limited = |more: &str| policies(["timeout: 1s", &format!("timeout: 1s, {more}")]);
    let retries = |[one, other]: [&str; 2]| {
        let retries = |more: &str| format!("retries: {{attempts: 1, {more}}}");
        policies([&retries(one), &retries(other)])
    };
    let settings = |more: &str| {
        let name = ("maille-system", "default");
        ["mtls: {mode: Strict}", more].map(|spec| puts(&text(Kind::MeshSettings, name, spec)))
    };
    let added = |more: String| [puts(WEB), puts(&more)];
    let revoked = |subject: &str, ends_at| {
        let revocation = Revocation {
            subject: subject.to_owned(),
            spiffe_id: GUEST.to_owned(),
            reason: "stolen".to_owned(),
            ends_at,
            ..Revocation::default()
        };
        [puts(WEB), Command::Revoke(revocation)]
    };
    Some(match feature {
        Feature::Ports => added(WEB.replacen("8080", "9090", 1)),
        Feature::Requests => [
            requests(""),
            requests("matches: [{path: {type: Exact, value: /a.B/C}}], "),
        ],
        Feature::LongExpressions => expressions(["/a", "/a{1001}"]),
        Feature::Weights => [requests(""), requests("timeouts: {request: 1s}, ")],
        Feature::AttemptLimits => [requests(""), requests("timeouts: {backendRequest: 1s}, ")],
        Feature::Redirects => {
            let rule =
                "filters: [{type: RequestRedirect, requestRedirect: {hostname: other.test}}]";
            [requests(""), route(Kind::HttpRoute, 80, rule)]
        }
        Feature::Rewrites => filter("{type: URLRewrite, urlRewrite: {hostname: other.test}}"),
        Feature::HeaderChanges => {
            let change = "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [x-user]}}";
            let rule = format!("backendRefs: [{{name: web, port: 80, filters: [{change}]}}]");
            [requests(""), route(Kind::HttpRoute, 80, &rule)]
        }
        Feature::Mirrors => {
            filter("{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 81}}}")
        }
        Feature::Cors => filter("{type: CORS, cors: {allowOrigins: ['https://shop.example']}}"),
        Feature::Calls => ["", "matches: [{method: {service: a.B}}], "]
            .map(|rule| route(Kind::GrpcRoute, 81, &format!("{rule}{TO}"))),
        Feature::TcpRoutes => [puts(WEB), route(Kind::TcpRoute, 81, OWN)],
        Feature::TlsRoutes => [puts(WEB), route(Kind::TlsRoute, 81, OWN)],
        Feature::ConsumerRoutes => {
            let web = "name: web, namespace: shop, port: 80";
            let spec = format!(
                "parentRefs: [{{kind: Service, {web}}}], rules: [{{timeouts: {{request: 1s}}, backendRefs: [{{{web}}}]}}]"
            );
            added(text(Kind::HttpRoute, ("desk", "web"), &spec))
        }
        Feature::DeniedPaths => {
            let spec = "action: Deny, rules: [{to: [{paths: ['/admin/*']}]}]";
            added(text(Kind::AuthorizationPolicy, ("shop", "web"), spec))
        }
        Feature::Authorization | Feature::Rehearsals => {
            let audit = feature == Feature::Rehearsals;
            let spec = format!(
                "audit: {audit}, action: Deny, rules: [{{from: [{{namespaces: [guests]}}]}}]"
            );
            added(text(Kind::AuthorizationPolicy, ("shop", "web"), &spec))
        }
        Feature::PlainText => {
            settings("mtls: {mode: Strict, overrides: [{namespace: shop, mode: Permissive}]}")
        }
        Feature::AccessLogs => settings("mtls: {mode: Strict}, accessLog: {format: json}"),
        Feature::RevokedIdentities => revoked(GUEST, 0),
        Feature::RevokedCertificates => revoked(&"ab".repeat(32), 1_900_000_000),
        Feature::Upstreams => {
            let all = |spec: &str| {
                let one = |dialect: Dialect| text(Kind::Workload, ("shop", dialect.name()), spec);
                puts(&Dialect::ALL.map(one).concat())
            };
            let upstream = "{listen: '127.0.0.1:7000', service: {name: web, port: 80}}";
            [all(""), all(&format!("upstreams: [{upstream}]"))]
        }
        Feature::Timeouts => policies(["timeout: 1s", "timeout: 2s"]),
        Feature::ConnectTimeouts => limited("connectTimeout: 2s"),
        Feature::RequestLimits => limited("limits: {maxRequests: 3}"),
        Feature::ConnectionLimits => limited("limits: {maxConnections: 3}"),
        Feature::Ejection => limited("ejection: {consecutiveErrors: 3}"),
        Feature::Retries => retries(["on: [internal]", "on: [unavailable]"]),
        Feature::RetryBudgets => {
            retries(["on: [internal]", "on: [internal], budget: {percent: 5}"])
        }
        Feature::HttpStatuses => retries(["on: [internal]", "on: [internal, gateway-error]"]),
        Feature::Resets => retries(["on: [internal]", "on: [internal, reset]"]),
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
        Feature::PeakEwma => policies([
            "balancer: {type: leastRequest}",
            "balancer: {type: peakEwma}",
        ]),
        Feature::Places => ["eu/a", "us/a"].map(|locality| {
            Command::Register(Instance {
                generation: 2,
                ..client(Dialect::Native, locality)
            })
        }),
        Feature::OpenConnections | Feature::Telemetry | Feature::LoadReports | Feature::Agent => {
            return None;
        }
    })
}

/// Hashes of all that clients of a dialect are told, by type.
fn told(dialect: Dialect, log: &Log) -> BTreeMap<String, String> {
    let cache = Cache::new(&log.state);
    let mut all = resource_hashes(&cache, &cache.published());
    all.retain(|kind, _| match kind.split_once(' ') {
        Some((whose, _)) => whose == dialect.name(),
        None => dialect == Dialect::Native,
    });
    all
}

/// Whether there is a port of `web` where every request ends with an error.
fn refuses(dialect: Dialect, log: &Log) -> bool {
    let names = ["shop/web:80", "shop/web:81"].map(Arc::from);
    names.iter().any(|name| {
        let found = translate(dialect, log.state.mesh(), TypeUrl::Route, name, None).unwrap();
        let read = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
        let mut routes = read.virtual_hosts.iter().flat_map(|host| &host.routes);
        routes.all(|route| match route.action {
            Some(Action::NonForwardingAction(_)) => dialect == Dialect::Grpc,
            Some(Action::DirectResponse(_)) => dialect != Dialect::Grpc,
            _ => false,
        })
    })
}

#[test]
fn what_the_table_promises_is_what_is_sent() {
    for row in &TABLE {
        let Some(example) = example(row.feature) else {
            continue;
        };
        let [without, with] = example.map(|command| {
            let mut log = mesh();
            log.run(command).accepted().unwrap();
            log
        });
        for dialect in Dialect::ALL {
            let is_told = told(dialect, &without) != told(dialect, &with);
            let kept = row.feature.kept_by(dialect);
            let is_refused = matches!(kept, Kept::Refused(_));
            let expected = (kept.is_told() || is_refused, is_refused);
            let found = (is_told, refuses(dialect, &with));
            assert_eq!(found, expected, "{:?} {dialect:?}: {kept}", row.feature);
        }
    }
}

#[test]
fn what_is_not_kept_is_said_where_it_is_written() {
    let log = mesh();
    let is_said = |write: &WriteObjects, text: &str| {
        let objects = write.puts.iter();
        let objects = objects.map(|put| AnyObject::from_json(put.key.kind(), &put.json).unwrap());
        let mut said = objects.flat_map(|object| warnings(log.state.mesh(), &object));
        said.any(|(_, one)| one.starts_with(text))
    };
    for row in &TABLE {
        // Whoever revokes is told by that.
        let Some([Command::WriteObjects(without), Command::WriteObjects(with)]) =
            example(row.feature)
        else {
            continue;
        };
        let kept = Dialect::ALL.map(|dialect| row.feature.kept_by(dialect));
        for kept in kept.into_iter().filter(|kept| !kept.is_told()) {
            let text = format!("{}: {kept}", row.what);
            let found = (is_said(&without, &text), is_said(&with, &text));
            assert_eq!(found, (false, true), "{text}");
        }
    }
}
