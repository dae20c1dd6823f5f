//! `Service` and `Workload`: ports, addresses and health checks.

mod backend_tls;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::mesh::{Mesh, MeshServer, NAMESPACE, await_ok, object, policy, send_line};
use maille_tests::opaque;
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::outlier_ejection::{count_by_server, wait_for_all_servers};

for_each_kind!(
    requests_reach_the_right_port_and_namespace,
    a_target_port_change_takes_effect_at_the_same_address,
    a_server_first_protocol_works_declared_or_not,
);

/// Twenty health checks, 200 ms apart.
const TOLERANT_PERIOD: Duration = Duration::from_secs(4);

/// Returns an object in any namespace, with an `app` label.
fn labelled(kind: &str, namespace: &str, name: &str, app: &str, spec: &Value) -> String {
    let mut object: Value =
        serde_json::from_str(&object(kind, name, spec)).expect("the object is JSON");
    object["metadata"]["namespace"] = json!(namespace);
    object["metadata"]["labels"] = json!({"app": app});
    object.to_string()
}

/// Returns a Workload with an explicit listener for each service port, and their addresses.
fn listeners(workload: &str, services: &[Value]) -> (String, Vec<SocketAddr>) {
    let addresses: Vec<_> = services.iter().map(|_| ports::free()).collect();
    let upstreams = services.iter().zip(&addresses);
    let upstreams: Vec<_> = upstreams
        .map(|(service, listen)| json!({"listen": listen, "service": service}))
        .collect();
    (
        object("Workload", workload, &json!({"upstreams": upstreams})),
        addresses,
    )
}

async fn requests_reach_the_right_port_and_namespace(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    mesh.add_server(SidecarSpec::server("else", "abroad", "http", ports::free()))
        .await?;
    let port = |name: &str, port: u16, target: Value| json!({"name": name, "port": port, "targetPort": target, "appProtocol": "http"});
    let two = json!({"selector": {"app": "one"}, "ports": [port("first", 8080, json!(80)), port("second", 8081, json!("main"))]});
    let remote = json!({"selector": {"app": "abroad"}, "ports": [port("main", 80, json!(80))]});
    // The route applies to one of the two ports, and has a backend in another namespace.
    let filters = json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-rule", "value": "second"}]}}]);
    let backend = json!([{"name": "abroad", "namespace": "else", "port": 80}]);
    let route = json!({
        "parentRefs": [{"kind": "Service", "name": "two", "port": 8081}],
        "rules": [{"filters": filters, "backendRefs": backend}],
    });
    let (workload, listeners) = listeners(
        "caller",
        &[
            json!({"name": "two", "port": 8080}),
            json!({"name": "two", "port": 8081}),
            json!({"name": "abroad", "namespace": "else", "port": 80}),
        ],
    );
    let documents = [
        object("Service", "two", &two),
        labelled("Service", "else", "abroad", "abroad", &remote),
        object("HTTPRoute", "two", &route),
        workload,
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    let expected = [("one", ""), ("abroad", "second"), ("abroad", "")];
    for (listen, (server, rule)) in listeners.iter().zip(expected) {
        await_ok(*listen).await?;
        let observed = send_line(*listen, "GET /").await?.echoed()?;
        let actual = (observed.field("server"), observed.header("x-rule"));
        ensure!(actual == (server.into(), rule.into()), "{actual:?}");
    }
    Ok(())
}

/// Both ports share one mesh port, so the endpoint's address does not change. Envoy before 1.40
/// would keep calling the first port.
async fn a_target_port_change_takes_effect_at_the_same_address(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let other = Application::start("other").await?;
    let mut plan = SidecarSpec::server(NAMESPACE, "one", "http", ports::free());
    let port = ("other".to_owned(), 81, "http".to_owned(), other.address());
    plan.ports.push(port);
    mesh.add_server(plan).await?;
    let listen = mesh.add_service("one", "one").await?;
    for (target, expected) in [(81, "other"), (80, "one")] {
        let port = json!({"name": "main", "port": 80, "targetPort": target, "appProtocol": "http"});
        let service = json!({"selector": {"app": "one"}, "ports": [port]});
        mesh.apply(&object("Service", "one", &service)).await?;
        wait::until(expected, Duration::from_secs(15), async || {
            let server = send_line(listen, "GET /").await?.echoed()?.field("server");
            ensure!(server == expected, "{server} responded");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    Ok(())
}

/// Starts a server that speaks first.
async fn greeter() -> anyhow::Result<SocketAddr> {
    let listening = opaque::serve(|mut stream| async move {
        stream.write_all(b"220 hello\r\n").await.ok();
        let mut line = [0; 64];
        let length = stream.read(&mut line).await.unwrap_or_default();
        stream.write_all(&line[..length]).await.ok();
    });
    Ok(listening.await?)
}

async fn a_server_first_protocol_works_declared_or_not(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let address = greeter().await?;
    let workload = |name: &str, protocol: Option<&str>| {
        let mut port = json!({"name": "mail", "port": address.port()});
        if let Some(protocol) = protocol {
            port["appProtocol"] = json!(protocol);
        }
        let spec = json!({"addresses": [address.ip()], "ports": [port]});
        labelled("Workload", NAMESPACE, name, name, &spec)
    };
    let service = |name: &str, protocol: Option<&str>| {
        let mut port = json!({"name": "mail", "port": 25, "targetPort": "mail"});
        if let Some(protocol) = protocol {
            port["appProtocol"] = json!(protocol);
        }
        object(
            "Service",
            name,
            &json!({"selector": {"app": name}, "ports": [port]}),
        )
    };
    let names = ["declared", "found"];
    let (client, listeners) = listeners(
        "caller",
        &names.map(|name| json!({"name": name, "port": 25})),
    );
    let documents = [
        workload("declared", Some("tcp")),
        service("declared", Some("tcp")),
        workload("found", None),
        service("found", None),
        client,
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    for (name, listen) in names.iter().zip(listeners) {
        let exchange = wait::until(name, Duration::from_secs(15), async || {
            let mut stream = TcpStream::connect(listen).await?;
            let mut greeting = [0; 11];
            stream.read_exact(&mut greeting).await?;
            stream.write_all(b"EHLO").await?;
            let mut rest = String::new();
            stream.read_to_string(&mut rest).await?;
            Ok::<_, std::io::Error>((greeting.escape_ascii().to_string(), rest))
        });
        let received = exchange.await?;
        ensure!(
            received == ("220 hello\\r\\n".into(), "EHLO".into()),
            "{received:?}"
        );
    }
    Ok(())
}

/// Starts a server with the health check `health`.
async fn start_checked_server(mesh: &mut Mesh, name: &str, health: &Value) -> anyhow::Result<()> {
    let plan = SidecarSpec::server(NAMESPACE, name, "http", ports::free()).label("app", "checked");
    let application = Application::start_at(name, plan.ports[0].3).await?;
    let mut sidecar = Sidecar::prepare(&mesh.cluster, plan, |config| {
        config["workload"]["ports"][0]["health"] = health.clone();
    })
    .await?;
    sidecar.restart().await?;
    sidecar.ready().await?;
    let server = MeshServer {
        application,
        sidecar,
    };
    mesh.servers.insert(name.to_owned(), server);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_that_fails_its_health_check_gets_no_requests() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &[]).await?;
    let http = |unhealthy: u32| json!({"http": {"path": "/up"}, "interval": "200ms", "timeout": "1s", "healthyAfter": 2, "unhealthyAfter": unhealthy});
    start_checked_server(&mut mesh, "quick", &http(2)).await?;
    start_checked_server(&mut mesh, "patient", &http(20)).await?;
    let listen = mesh.add_service("checked", "checked").await?;
    // The other algorithms would avoid the failing server whatever its health is.
    let balancer = json!({"balancer": {"type": "ringHash", "hashHeader": "x-user"}});
    mesh.apply(&policy("checked", &balancer)).await?;
    let observed = async || {
        let mut servers = std::collections::BTreeSet::new();
        for user in 0..20 {
            let response = send_line(listen, &format!("GET / x-user={user}")).await?;
            servers.insert(match response.status {
                200 => response.echoed()?.field("server"),
                other => other.to_string(),
            });
        }
        Ok::<_, anyhow::Error>(servers.into_iter().collect::<Vec<_>>().join(" "))
    };
    let wait_for = async |condition: &str, expected: &str| {
        wait::until(condition, Duration::from_secs(20), async || {
            let actual = observed().await?;
            ensure!(actual == expected, "{actual}");
            Ok::<_, anyhow::Error>(())
        })
        .await
        .context(expected.to_owned())
    };
    wait_for("both serve", "patient quick").await?;
    mesh.application("quick").fail(true);
    wait_for("two failures mark it unhealthy", "patient").await?;
    mesh.application("quick").fail(false);
    wait_for("two successes mark it healthy", "patient quick").await?;
    // The server with the higher threshold keeps getting requests for longer.
    mesh.application("patient").fail(true);
    let start = Instant::now();
    while start.elapsed() < TOLERANT_PERIOD / 2 {
        let actual = observed().await?;
        // A slow sample may have run past the threshold.
        let is_over = start.elapsed() >= TOLERANT_PERIOD * 9 / 10;
        ensure!(
            is_over || actual == "500 quick",
            "marked unhealthy too early: {actual}"
        );
    }
    wait_for("twenty failures mark it unhealthy", "quick").await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_uses_only_healthy_endpoints_however_few_they_are() -> anyhow::Result<()> {
    let mut mesh =
        Mesh::start_with_kinds([SidecarKind::Envoy, SidecarKind::Native], "http", &[]).await?;
    let health = json!({"http": {"path": "/up"}, "interval": "200ms", "unhealthyAfter": 1});
    for name in ["one", "two", "three"] {
        start_checked_server(&mut mesh, name, &health).await?;
    }
    let listen = mesh.add_service("checked", "checked").await?;
    wait_for_all_servers(listen).await?;
    for name in ["two", "three"] {
        mesh.application(name).fail(true);
    }
    wait::until(
        "the healthy server gets all requests",
        Duration::from_secs(20),
        async || {
            let observed = count_by_server(listen, "GET /", 30).await?;
            ensure!(observed.keys().eq(["one"]), "{observed:?}");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_of_another_account_is_not_an_endpoint() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &[]).await?;
    let account =
        |account: &str| object("Workload", "guarded", &json!({"serviceAccount": account}));
    mesh.cluster.apply(&account("right")).await?;
    let plan = SidecarSpec::server(NAMESPACE, "guarded", "http", ports::free());
    let application = Application::start_at("guarded", plan.ports[0].3).await?;
    let mut sidecar = Sidecar::prepare(&mesh.cluster, plan, |_| ()).await?;
    sidecar.restart().await?;
    let listen = mesh.add_services("http", &[("guarded", "guarded")]).await?[0];
    let process = sidecar
        .process
        .as_ref()
        .context("the sidecar is not running")?;
    let reason = "requires the service account `right`, but the sidecar authenticated as";
    wait::until(
        "the registration is rejected",
        Duration::from_secs(20),
        async || {
            let log = process.log();
            wait::ensure(log.contains(reason), log)
        },
    )
    .await?;
    let response = send_line(listen, "GET /").await?;
    ensure!(
        response.status == 503 && application.requests() == 0,
        "{response:?}"
    );
    mesh.cluster.apply(&account("guarded")).await?;
    sidecar.ready().await?;
    await_ok(listen).await
}
