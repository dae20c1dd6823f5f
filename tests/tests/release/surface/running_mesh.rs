//! A mesh that has used each feature with metrics or statistics. An unused metric family is not
//! exposed, and an empty table has no JSON keys.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{EdgeClient, TestAuthority, gateway_spec, https_listener, prefix_rule};
use maille_tests::mesh::{self, HOST, Mesh, NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// For the reports of all proxies, on a busy machine.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Stays below the rate at which a tap drops events.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// Differs from the Gateway of the recorded objects, so that applying those opens no listener.
const GATEWAY: &str = "front";

pub(super) struct RunningMesh {
    pub(super) mesh: Mesh,
    pub(super) gateway: Sidecar,
    /// The caller's listener for the Service that has security policies.
    guarded: SocketAddr,
}

impl RunningMesh {
    pub(super) async fn start() -> anyhow::Result<RunningMesh> {
        let every_second = |config: &mut serde_json::Value| config["loadReportSeconds"] = json!(1);
        let cluster = Cluster::bootstrap_with(1, every_second).await?;
        let mut mesh = Mesh::start_on(
            cluster,
            [SidecarKind::Native; 2],
            "detect",
            &["app", "guarded"],
        )
        .await?;
        let app = mesh.add_service("app", "app").await?;
        let guarded = mesh.add_service("guarded", "guarded").await?;
        let empty = mesh.add_services("http", &[("empty", "none")]).await?[0];
        let faulty = mesh.add_services("http", &[("faulty", "app")]).await?[0];
        let grpc = mesh.add_services("grpc", &[("rpc", "app")]).await?[0];
        let tcp = mesh.add_services("tcp", &[("opaque", "app")]).await?[0];
        mesh.apply(&policies()).await?;
        let gateway = start_gateway(&mesh).await?;

        mesh::send_line(app, "GET /").await?;
        mesh::send_line(app, "GET / x-reply-status=503").await?;
        mesh::send_line(empty, "GET /").await?;
        client::call_grpc(grpc, "/shop.Cart/Add").await?;
        let mut opaque = TcpStream::connect(tcp).await?;
        opaque.write_all(b"\0\0\0\0").await?;
        opaque.read_to_end(&mut Vec::new()).await.ok();
        let dns = UdpSocket::bind("127.0.0.1:0").await?;
        let query =
            b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03app\x04shop\x03svc\x04mesh\x04test\0\0\x01\0\x01";
        dns.send_to(query, mesh.caller.dns).await?;
        // The second request exceeds the rate limit.
        for line in ["GET /orders/7", "GET /orders/8", "GET /admin"] {
            mesh::send_line(guarded, line).await?;
        }
        mesh::send_line(faulty, "GET /").await?;

        // Each text stands for the last traffic of one proxy.
        for (command, expected) in [
            ("stat", "shop/opaque"),
            ("authz", "shop/no-admin"),
            ("edges", "faulty"),
            ("edges", "gRPC OK"),
            ("edges", "front-maille"),
        ] {
            wait::until_slow("the traffic is reported", REPORT_TIMEOUT, async || {
                let output = mesh.cluster.cli(&[command, "-A", "-o", "json"]).await?;
                ensure!(output.stdout.contains(expected), "{command}: {output:?}");
                Ok(())
            })
            .await?;
        }
        Ok(RunningMesh {
            mesh,
            gateway,
            guarded,
        })
    }

    /// Sends allowed and denied requests for a live command to show. Returns only if one fails.
    pub(super) async fn repeat_requests(&self) -> anyhow::Error {
        let mut interval = tokio::time::interval(REQUEST_INTERVAL);
        loop {
            interval.tick().await;
            for line in ["GET /orders/7?debug=1", "GET /admin"] {
                if let Err(error) = mesh::send_line(self.guarded, line).await {
                    return error;
                }
            }
        }
    }
}

fn policies() -> String {
    let backend = json!({"name": "app", "port": 80});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": backend}});
    let rules = json!([{"filters": [mirror], "backendRefs": [backend]}]);
    let traffic = json!({
        "retries": {"attempts": 1, "on": ["5xx"]},
        "ejection": {"consecutiveErrors": 1, "maxPercent": 100},
    });
    let target = |name: &str| json!({"kind": "Service", "name": name});
    let fault =
        json!({"targetRef": target("faulty"), "abort": {"percent": 100, "httpStatus": 500}});
    let limit = json!({
        "targetRef": target("guarded"), "audit": true, "total": {"requests": 1, "unit": "Hour"},
    });
    let denial = json!({
        "targetRef": target("guarded"), "action": "Deny", "rules": [{"to": [{"paths": ["/admin"]}]}],
    });
    [
        mesh::route("app", &rules),
        mesh::policy("app", &traffic),
        object("FaultPolicy", "faulty", &fault),
        object("RateLimitPolicy", "hourly", &limit),
        object("AuthorizationPolicy", "no-admin", &denial),
    ]
    .join("\n---\n")
}

/// Starts a gateway for the Service `app`, and sends a request through it.
async fn start_gateway(mesh: &Mesh) -> anyhow::Result<Sidecar> {
    let authority = TestAuthority::new("public root")?;
    let client = EdgeClient::https(ports::free(), authority.client_config(None)?);
    let spec = gateway_spec(&[https_listener("https", client.address.port(), &[GATEWAY])]);
    let route = json!({"parentRefs": [{"name": GATEWAY}], "rules": [prefix_rule("/", "app")]});
    let objects = [
        authority.issue(HOST)?.secret(NAMESPACE, GATEWAY),
        object("Gateway", GATEWAY, &spec),
        object("HTTPRoute", GATEWAY, &route),
    ];
    mesh.cluster.apply(&objects.join("\n---\n")).await?;
    let gateway = Sidecar::start(&mesh.cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?;
    client.await_status("GET /", 200).await?;
    Ok(gateway)
}
