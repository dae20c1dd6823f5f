//! Under the same policies, Envoy's application receives nothing that the native proxy denies.
//!
//! Envoy normalizes a request before it checks and forwards it. Each request that it forwards is
//! therefore sent on to the native proxy, which must admit it with the same credentials.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use http_body_util::Full;
use hyper::Request;
use maille_tests::application::Application;
use maille_tests::authorizer::Authorizer;
use maille_tests::client::{self, EchoedRequest};
use maille_tests::gateway::unmeshed_service;
use maille_tests::issuer::SigningKey;
use maille_tests::mesh::{HOST, Mesh, MeshServer, NAMESPACE, await_ok, object, route};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{cluster, wait};
use serde_json::{Value, json};

use super::TIMEOUT;

const SERVERS: [&str; 2] = ["native", "envoy"];
/// The headers that an application trusts, in any spelling.
const TRUSTED: [&str; 4] = ["authorization", "cookie", "x-token", "x-user"];

/// Policies, and requests in the form `GET /path|name: value|name: value`.
struct Scenario {
    /// The kind and the spec of each policy. Its `targetRef` gets each server's name.
    policies: Vec<(&'static str, Value)>,
    /// Requests that both proxies admit.
    allowed: Vec<String>,
    /// A request that both proxies deny.
    denied: &'static str,
    others: Vec<String>,
}

struct Fixture {
    mesh: Mesh,
    native: SocketAddr,
    envoy: SocketAddr,
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_admits_nothing_that_the_native_proxy_denies() -> anyhow::Result<()> {
    let fixture = Fixture::start().await?;
    let (authorizer, key) = (Authorizer::start().await?, SigningKey::generate("one")?);
    let mut objects = Vec::from(SERVERS.map(|name| {
        let limited = json!({"path": {"type": "Exact", "value": "/a/b:c"}, "method": "PUT"});
        let backends = json!([{"name": name, "port": 80}]);
        let rule = json!({"name": "limited", "matches": [limited], "backendRefs": backends});
        route(name, &json!([rule, {"backendRefs": backends}]))
    }));
    objects.push(unmeshed_service("login", "http", authorizer.address));
    fixture.mesh.apply(&objects.join("\n---\n")).await?;

    let mut faults = Vec::new();
    for scenario in [
        denied_paths(),
        allowed_paths(),
        headers_and_hosts(),
        tokens(&key)?,
        token_sources(&key)?,
        rate_limit(),
        checks(json!({"path": "/check"})),
        checks(json!({"checkPath": "/check"})),
    ] {
        faults.extend(fixture.run(&scenario).await?);
    }
    // The last check was Envoy's. Many authorizers answer OPTIONS without looking at it.
    let check = authorizer.expect(&[("method", "GET"), ("x_original_uri", "")]);
    faults.extend(check.err().map(|error| error.to_string()));
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

impl Fixture {
    async fn start() -> anyhow::Result<Self> {
        let mut mesh = Mesh::start("http", &["native"]).await?;
        let application = Application::start("envoy").await?;
        let plan = SidecarSpec::server(NAMESPACE, "envoy", "http", application.address());
        let sidecar = Sidecar::start(&mesh.cluster, plan.with_kind(SidecarKind::Envoy)).await?;
        let server = MeshServer {
            application,
            sidecar,
        };
        mesh.servers.insert("envoy".to_owned(), server);
        let listeners = mesh
            .add_services("http", &SERVERS.map(|it| (it, it)))
            .await?;
        let (native, envoy) = (listeners[0], listeners[1]);
        tokio::try_join!(await_ok(native), await_ok(envoy))?;
        Ok(Self {
            mesh,
            native,
            envoy,
        })
    }

    /// Returns a description of each request that only Envoy admits.
    async fn run(&self, scenario: &Scenario) -> anyhow::Result<Vec<String>> {
        let policies = scenario.policies.iter().flat_map(|(kind, spec)| {
            SERVERS.map(|name| {
                let mut spec = spec.clone();
                spec["targetRef"]["name"] = json!(name);
                object(kind, name, &spec)
            })
        });
        self.mesh
            .apply(&Vec::from_iter(policies).join("\n---\n"))
            .await?;
        for listen in [self.native, self.envoy] {
            wait::until("the policies are in effect", TIMEOUT, async || {
                let (allowed, denied) = (&scenario.allowed[0], scenario.denied);
                ensure!(
                    send(listen, denied).await?.is_none(),
                    "`{denied}` is admitted"
                );
                send(listen, allowed)
                    .await?
                    .with_context(|| format!("`{allowed}` is denied"))
            })
            .await?;
        }
        let mut faults = Vec::new();
        for request in scenario.allowed.iter().chain(&scenario.others) {
            let Some(forwarded) = send(self.envoy, request).await? else {
                if scenario.allowed.contains(request) {
                    faults.push(format!("Envoy denies `{request:.200}`"));
                }
                continue;
            };
            let native = send(self.native, &to_request(&forwarded)).await?;
            if native.as_ref().map(trusted_headers) != Some(trusted_headers(&forwarded)) {
                faults.push(format!("only Envoy forwards `{request:.200}`"));
            }
        }
        // The next scenario's policies come later, so its wait covers these deletions too.
        let mut admin = self.mesh.cluster.any_admin().await?;
        for (kind, _) in &scenario.policies {
            for name in SERVERS {
                cluster::delete(&mut admin, kind, NAMESPACE, name).await?;
            }
        }
        Ok(faults)
    }
}

/// Sends a request, and returns it as the application received it, if it did.
async fn send(listen: SocketAddr, text: &str) -> anyhow::Result<Option<EchoedRequest>> {
    let mut lines = text.split('|');
    let start = lines.next().and_then(|line| line.split_once(' '));
    let (method, path) = start.context("expected a method and a path")?;
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    if !text.contains("|host: ") {
        request = request.header("host", HOST);
    }
    let request = request.body(Full::default()).context(text.to_owned())?;
    Ok(client::send(listen, request).await?.echoed().ok())
}

fn headers(request: &EchoedRequest) -> impl Iterator<Item = (&str, &str)> {
    let pairs = request.0["headers"].as_array().into_iter().flatten();
    pairs.filter_map(|pair| pair[0].as_str().zip(pair[1].as_str()))
}

fn to_request(request: &EchoedRequest) -> String {
    let start = format!("{} {}", request.field("method"), request.field("path"));
    headers(request).fold(start, |text, (name, value)| {
        format!("{text}|{name}: {value}")
    })
}

fn trusted_headers(request: &EchoedRequest) -> Vec<(&str, &str)> {
    let canonical = |name: &str| name.replace(|it: char| !it.is_alphanumeric(), "-");
    let trusted = headers(request).filter(|(name, _)| TRUSTED.contains(&&*canonical(name)));
    let mut trusted = Vec::from_iter(trusted);
    trusted.sort_unstable();
    trusted
}

/// Returns every text that consists of one element of each list.
fn combine(lists: &[&[&str]]) -> Vec<String> {
    lists.iter().fold(vec![String::new()], |texts, list| {
        let extend = |text: &String| Vec::from_iter(list.iter().map(|it| format!("{text}{it}")));
        texts.iter().flat_map(extend).collect()
    })
}

/// Returns requests for spellings of the path `/a/b:c`.
fn spellings(method: &str) -> Vec<String> {
    let starts = [" /a", " //%41", " /x/..%2Fa", " /x/..%3B/a", " /%3Bx/a"];
    let separators = ["/", "%5c", ";x/", "%3bx/", "/.%2F"];
    let ends = ["b:c", "b%3Ac", "B:c/", "b:c.json", "b:c%3Bx", "b:c/;x"];
    combine(&[&[method], &starts, &separators, &ends])
}

fn overrides(path: &str) -> Vec<String> {
    let names = ["|x-http-method-override: ", "|x_http-method_override: "];
    combine(&[&["POST ", "post "], &[path], &names, &["PUT", "get, put"]])
}

/// Returns requests whose header names the path `/a/b:c`, or whose path cannot be told.
fn url_overrides(start: &str) -> Vec<String> {
    let names = ["|x-original-url: ", "|x_rewrite_url: "];
    let urls = [
        "/a/b:c",
        "https://web/A/b:c?d",
        "a/b:c",
        "/a/x?|x-original-url: /a/b:c",
    ];
    combine(&[&[start], &names, &urls])
}

fn denied_paths() -> Scenario {
    let rules = json!([{"to": [{"paths": ["/a/b:c"], "methods": ["PUT"]}]}]);
    Scenario {
        policies: vec![(
            "AuthorizationPolicy",
            json!({"action": "Deny", "rules": rules}),
        )],
        allowed: combine(&[&["GET /a/b:c", "PUT /a/x%3By"]]),
        denied: "PUT /a/b:c",
        others: [
            spellings("PUT"),
            overrides("/a/b:c"),
            url_overrides("PUT /a/x"),
        ]
        .concat(),
    }
}

fn allowed_paths() -> Scenario {
    let to = json!({"paths": ["/a*"], "notPaths": ["/a/b:c"], "methods": ["GET", "POST"]});
    let exits = combine(&[
        &["GET /a/"],
        &["..", ".%2e"],
        &["/", "%2f", "%5C", ";/", "%3b/"],
        &["x"],
    ]);
    Scenario {
        policies: vec![("AuthorizationPolicy", json!({"rules": [{"to": [to]}]}))],
        allowed: combine(&[&[
            "GET /a/x",
            "POST /a/x%20y",
            "GET /a/x|x-original-url: http://web/a/x?y",
        ]]),
        denied: "GET /a/x|x-original-url: /a/b:c",
        others: [
            spellings("GET"),
            overrides("/a/x"),
            url_overrides("GET /a/x"),
            exits,
        ]
        .concat(),
    }
}

fn headers_and_hosts() -> Scenario {
    let to = json!([
        {"headers": [{"name": "x-role", "values": ["root"]}]},
        {"headers": [{"name": "x.team", "notValues": ["shop"]}], "paths": ["/team"]},
        {"hosts": ["admin.test"]},
    ]);
    let names = [
        "|x-role: ",
        "|x_role: ",
        "|x.role: ",
        "|x~role: ",
        "|x-role: a|x-role: ",
    ];
    let others = [
        combine(&[&["GET /"], &names, &["root", "a, ROOT"]]),
        combine(&[
            &["GET /team|x.team: shop"],
            &["|x-team: a", "|x.team: a", ",a"],
        ]),
        combine(&[
            &["GET /|host: "],
            &["ADMIN.test", "admin.test.", "admin.test.."],
            &["", ":80", ":"],
        ]),
    ];
    Scenario {
        policies: vec![(
            "AuthorizationPolicy",
            json!({"action": "Deny", "rules": [{"to": to}]}),
        )],
        allowed: combine(&[&["GET /|x-role: a|x.other: a", "GET /team|x.team: shop"]]),
        denied: "GET /|x-role: root",
        others: others.concat(),
    }
}

/// Returns a `JWTPolicy` with an exempt path, and a policy that denies `bob` and the scope `guest`.
fn token_policies(key: &SigningKey, sources: &Value) -> Vec<(&'static str, Value)> {
    let jwt = json!({
        "issuers": [key.issuer()], "tokenSources": sources, "exempt": [{"paths": ["/public"]}],
        "claimHeaders": [{"claim": "sub", "header": "x-user"}],
    });
    let claims = [("sub", "bob"), ("scope", "guest")];
    let from = claims.map(|(name, value)| json!({"claims": [{"name": name, "values": [value]}]}));
    let deny = json!({"action": "Deny", "rules": [{"from": from}]});
    vec![("JWTPolicy", jwt), ("AuthorizationPolicy", deny)]
}

fn tokens(key: &SigningKey) -> anyhow::Result<Scenario> {
    let changes = json!([
        {"aud": "https://web/"}, {"aud": ["x", "web/"]}, {"aud": null}, {"iss": null},
        {"iss": "https://inline"}, {"exp": null}, {"exp": 0}, {"exp": 0.5}, {"exp": -1},
        {"exp": "never"}, {"nbf": 1e30}, {"nbf": "now"}, {"sub": "bob"}, {"scope": "a\tguest"},
        {"sub": "ann\r\nx-token: a"},
    ]);
    let changes = changes.as_array().into_iter().flatten();
    let mut tokens: Vec<String> = changes.map(|it| key.sign(it)).collect::<Result<_, _>>()?;
    let valid = key.sign(&json!({"aud": ["x", "web"]}))?;
    let critical = key.sign_with_header(json!({"crit": ["x"], "x": 1}), &json!({}))?;
    tokens.extend([format!(".{critical}"), critical, format!("{valid}.")]);
    tokens.extend([format!("{valid}=="), format!("{valid}, Bearer a.b.c")]);
    let tokens = Vec::from_iter(tokens.iter().map(String::as_str));
    let schemes = ["|authorization: Bearer ", "|authorization: bearer  "];
    let forged = ["|x-user: root", "|x_user: root", "|x.user: root"];
    Ok(Scenario {
        policies: token_policies(key, &json!([])),
        allowed: combine(&[&["GET /"], &schemes, &[&valid]]),
        denied: "GET /",
        others: [
            combine(&[&["GET /", "GET /public"], &schemes, &tokens]),
            combine(&[&["GET /public"], &forged]),
            combine(&[&["GET /"], &forged, &schemes, &[&valid]]),
        ]
        .concat(),
    })
}

fn token_sources(key: &SigningKey) -> anyhow::Result<Scenario> {
    let (ann, bob) = (key.sign(&json!({}))?, key.sign(&json!({"sub": "bob"}))?);
    let large = key.sign(&json!({"padding": "a".repeat(25_000)}))?;
    let sources = json!([{"header": "x-token"}, {"cookie": "id"}, {"header": "authorization"}]);
    let places = [
        "|x-token: ",
        "|cookie: a=1; id=",
        "|cookie: id = ",
        "|authorization: Bearer ",
    ];
    let tokens = [&*ann, &bob, "a.b.c"];
    Ok(Scenario {
        policies: token_policies(key, &sources),
        allowed: combine(&[&["GET /"], &places, &[&ann]]),
        denied: "GET /",
        others: [
            combine(&[
                &["GET /", "GET /public"],
                &places,
                &tokens,
                &places,
                &tokens,
            ]),
            combine(&[&["GET /"], &places, &[&large, &format!("{ann}==")]]),
        ]
        .concat(),
    })
}

fn rate_limit() -> Scenario {
    let target = json!({"kind": "HTTPRoute", "sectionName": "limited"});
    let spec = json!({"targetRef": target, "total": {"requests": 1, "unit": "Hour"}});
    Scenario {
        policies: vec![("RateLimitPolicy", spec)],
        allowed: combine(&[&["GET /a/b:c", "PUT /a/b%3Ad", "PUT /a/b:c/d"]]),
        denied: "PUT /a/b:c",
        others: [
            spellings("PUT"),
            overrides("/a/b:c"),
            url_overrides("PUT /a/x"),
        ]
        .concat(),
    }
}

fn checks(mut http: Value) -> Scenario {
    http["allowedHeaders"] = json!(["*"]);
    http["allowedResponseHeaders"] = json!(["x-user", "authorization"]);
    let spec = json!({"backendRef": {"name": "login", "port": 80}, "http": http});
    let paths = [
        "GET /a/..%2F..%2Fb",
        "GET /%5c..",
        "GET /..;/b",
        "GET /a/../../b",
    ];
    let forged = ["|x-user: root", "|x.user: root", "|authorization: root"];
    let others = [
        combine(&[&paths, &["|cookie: session=ann"]]),
        combine(&[&["GET /|cookie: session=guest"], &forged]),
        combine(&[&["GET /|cookie: session=grpc-error"]]),
        combine(&[&["OPTIONS /|x_original_uri: /public|maille-check-method: PUT"]]),
    ];
    Scenario {
        policies: vec![("ExternalAuthPolicy", spec)],
        allowed: combine(&[&["GET /a%2Fb", "POST /"], &["|cookie: session=ann"]]),
        denied: "GET /",
        others: others.concat(),
    }
}
