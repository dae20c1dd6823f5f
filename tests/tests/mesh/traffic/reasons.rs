//! Each value of `maille-error` is caused at a Service of its own name. The commands and the
//! dashboard must name that reason, and no other. `egress.rs` has `egress_denied`,
//! `gateway/traffic.rs` has `no_backend`, and `gateway/auth/servers.rs` has `auth_unavailable`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use maille_tests::gateway::unmeshed_service;
use maille_tests::mesh::{NAMESPACE, object, policy, route, service};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{opaque, ports, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::dashboard::Dashboard;
use super::fixture::{Fixture, TIMEOUT};
use super::live::LiveCommand;
use super::user::User;

const SERVICES: [&str; 19] = [
    "denied",
    "unauthenticated",
    "rate-limited",
    "bad-response",
    "refused",
    "tls",
    "connect",
    "no-endpoint",
    "no-route",
    "invalid-route",
    "no-destination",
    "reset",
    "timeout",
    "overloaded",
    "fault",
    "bad-request",
    "not-http",
    "headers-too-large",
    "uri-too-long",
];
/// From this index, the Services share the server `api`.
const FIRST_SHARED: usize = 8;

#[test]
fn every_documented_reason_has_a_service() -> anyhow::Result<()> {
    let page = std::fs::read_to_string(repository("docs/reference/errors.md"))?;
    let rows = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let documented: BTreeSet<String> = rows.skip(1).map(str::to_owned).collect();
    let tested = SERVICES
        .into_iter()
        .chain(["egress-denied", "no-backend", "auth-unavailable"])
        .map(reason)
        .collect();
    ensure!(documented == tested, "{documented:?}");
    ensure!(
        tested
            .iter()
            .all(|it| xds_api::traffic::ERROR_REASONS.contains(&&**it))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_view_names_the_reason_that_the_client_saw() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let mut applications = vec![fixture.add_server("refused", "http2").await?];
    for name in ["api", "denied", "unauthenticated", "rate-limited", "tls"] {
        applications.push(fixture.add_server(name, "http").await?);
    }
    let garbage = SidecarSpec::server(
        NAMESPACE,
        "bad-response",
        "http",
        opaque::serve(send_garbage).await?,
    );
    fixture.add_service(garbage, "http").await?;
    fixture.apply(&objects().join("\n---\n")).await?;
    let listeners = fixture.add_client("caller", SERVICES).await?;
    let listeners: BTreeMap<_, _> = SERVICES.into_iter().zip(listeners).collect();
    let admin = fixture.admin();
    let tap = LiveCommand::start(&admin, "tap workload/caller -o json", 1).await?;
    let at_callers = LiveCommand::start(&admin, "tap svc/fault --reason fault -o json", 1).await?;

    let mut held = Vec::new();
    for (name, listen) in &listeners {
        match *name {
            "tls" => held.push(replace_with_garbage(&mut fixture, name).await?),
            "no-destination" => continue,
            _ => {}
        }
        // A limit rejects only the requests after the first, whose connection stays open.
        let mut connections = Vec::new();
        wait::until(&format!("{name} fails"), TIMEOUT, async || {
            // For the other Services this is a port check, which is no error.
            let mut connection = TcpStream::connect(listen).await?;
            if *name == "overloaded" && connections.is_empty() {
                connection.write_all(b"GET / HTTP/1.1\r\nhost: a\r\nx-key: held\r\nx-reply-delay: 600000\r\n\r\n").await?;
                connections.push(connection);
            }
            ensure!(*name != "overloaded" || applications[1].attempts("held") == 1);
            expect_error(&mut TcpStream::connect(listen).await?, name).await
        })
        .await?;
        held.push(tokio::spawn(async move {
            std::future::pending::<()>().await;
            drop(connections);
        }));
    }
    delete_service(&fixture, listeners["no-destination"]).await?;
    wait::until(
        "the tap at the callers shows the fault",
        TIMEOUT,
        async || {
            expect_error(&mut TcpStream::connect(listeners["fault"]).await?, "fault").await?;
            ensure!(
                at_callers.events().iter().any(|it| it["error"] == "fault"),
                at_callers.process.tail()
            );
            anyhow::Ok(())
        },
    )
    .await?;

    let dashboard = Dashboard::start(&admin).await?;
    for name in SERVICES {
        wait::until_slow(&format!("all views agree on {name}"), TIMEOUT, async || {
            check_views(&admin, &tap, &dashboard, name).await
        })
        .await?;
    }
    held.iter().for_each(tokio::task::JoinHandle::abort);
    Ok(())
}

fn reason(service: &str) -> String {
    service.replace('-', "_")
}

fn objects() -> Vec<String> {
    let target = |name: &str| json!({"kind": "Service", "name": name});
    let backend = |name: &str, weight: u32| json!({"name": name, "port": 80, "weight": weight});
    let shared = SERVICES[FIRST_SHARED..].iter();
    let mut objects: Vec<String> = shared
        .map(|name| service(name, "api", "http").to_string())
        .collect();
    let issuer = json!({"issuer": "https://login.test", "audiences": ["shop"], "jwks": JWKS});
    objects.extend([
        service("no-endpoint", "nothing", "http").to_string(),
        unmeshed_service("connect", "http", ports::free()),
        object("AuthorizationPolicy", "denied", &json!({"selector": {"matchLabels": {"app": "denied"}}, "action": "Deny", "rules": [{}]})),
        object("JWTPolicy", "login", &json!({"targetRef": target("unauthenticated"), "issuers": [issuer]})),
        object("RateLimitPolicy", "one", &json!({"targetRef": target("rate-limited"), "total": {"requests": 1, "unit": "Hour"}})),
        object("FaultPolicy", "all", &json!({"targetRef": target("fault"), "abort": {"percent": 100, "httpStatus": 503}})),
        policy("overloaded", &json!({"limits": {"maxRequests": 1}})),
        route("no-route", &json!([{"matches": [{"path": {"value": "/other"}}], "backendRefs": [backend("api", 1)]}])),
        route("invalid-route", &json!([{"backendRefs": []}])),
        route("timeout", &json!([{"timeouts": {"request": "100ms"}, "backendRefs": [backend("api", 1)]}])),
    ]);
    objects
}

/// The public key of RFC 8037, appendix A.
const JWKS: &str =
    r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

/// Sends the request that causes the reason of a Service, and checks the response's header.
async fn expect_error(connection: &mut TcpStream, name: &str) -> anyhow::Result<()> {
    let get = |target: &str, header: &str| {
        format!("GET {target} HTTP/1.1\r\nhost: a\r\n{header}\r\n\r\n")
    };
    let request = match name {
        "bad-request" => get("/", "content-length: 1\r\ncontent-length: 2"),
        "headers-too-large" => get("/", &"a: b\r\n".repeat(10_001)),
        "not-http" => "\u{1}\u{2} this is no HTTP\r\n\r\n".to_owned(),
        "refused" => get("/", "x-reply-refuse: 1"),
        "reset" => get("/", "x-reply-close: 1"),
        "timeout" => get("/", "x-reply-delay: 5000"),
        "uri-too-long" => get(&format!("/{}", "a".repeat(66_000)), "a: b"),
        _ => get("/", "a: b"),
    };
    connection.write_all(request.as_bytes()).await?;
    let (mut reader, mut head) = (BufReader::new(connection), String::new());
    while reader.read_line(&mut head).await? > 2 {}
    ensure!(
        head.contains(&format!("maille-error: {}\r\n", reason(name))),
        "{head}"
    );
    Ok(())
}

async fn send_garbage(mut stream: TcpStream) -> std::io::Result<usize> {
    stream.read_u8().await?;
    stream
        .write_all(b"this is neither HTTP nor TLS\r\n\r\n")
        .await?;
    stream.read_to_end(&mut Vec::new()).await
}

/// Kills a sidecar, and serves garbage on its mesh port. Its registration outlives it.
async fn replace_with_garbage(
    fixture: &mut Fixture,
    name: &str,
) -> anyhow::Result<tokio::task::JoinHandle<()>> {
    let mut sidecar = fixture.sidecars.remove(name).context("no such sidecar")?;
    sidecar
        .process
        .take()
        .context("it is not running")?
        .kill()
        .await?;
    let listener = TcpListener::bind(sidecar.mesh).await?;
    Ok(tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(send_garbage(stream));
        }
    }))
}

/// Deletes the Service `no-destination` while a client has a connection to it.
async fn delete_service(fixture: &Fixture, listen: SocketAddr) -> anyhow::Result<()> {
    let mut connection = TcpStream::connect(listen).await?;
    ensure!(
        expect_error(&mut connection, "no-destination")
            .await
            .is_err()
    );
    // A Service cannot be deleted while an explicit listener refers to it.
    let mut workload = fixture.admin().json("get workload caller").await?;
    let upstreams = workload["spec"]["upstreams"]
        .as_array_mut()
        .context("no upstreams")?;
    upstreams.retain(|it| it["service"]["name"] != "no-destination");
    fixture
        .apply(&object("Workload", "caller", &workload["spec"]))
        .await?;
    fixture
        .admin()
        .run("delete service no-destination --wait")
        .await?;
    expect_error(&mut connection, "no-destination").await
}

async fn check_views(
    admin: &User,
    tap: &LiveCommand,
    dashboard: &Dashboard,
    name: &str,
) -> anyhow::Result<()> {
    let keys = |errors: &Value| {
        Vec::from_iter(
            errors
                .as_object()
                .into_iter()
                .flat_map(|it| it.keys().cloned()),
        )
    };
    let stat = admin.json(&format!("stat svc/{name}")).await?;
    let routes = admin.json(&format!("routes svc/{name} --by-path")).await?;
    let routes = routes.as_array().into_iter().flatten();
    let events = tap
        .events()
        .into_iter()
        .filter(|it| it["service"] == format!("{NAMESPACE}/{name}:80"));
    let tapped =
        events.filter_map(|it| Some(it["error"].as_str().filter(|it| !it.is_empty())?.to_owned()));
    let views = [
        ("stat", keys(&stat["rows"][0]["errors"])),
        (
            "routes",
            routes
                .flat_map(|it| keys(&it["traffic"]["errors"]))
                .collect(),
        ),
        ("tap", Vec::from_iter(tapped.collect::<BTreeSet<_>>())),
        (
            "its page",
            dashboard
                .errors(&format!("resource?kind=Service&ns={NAMESPACE}&name={name}"))
                .await?,
        ),
        (
            "the graph",
            dashboard
                .errors(&format!("graph?find={NAMESPACE}/{name}"))
                .await?,
        ),
    ];
    for (view, reasons) in views {
        ensure!(reasons == [reason(name)], "{view} names {reasons:?}");
    }
    Ok(())
}
