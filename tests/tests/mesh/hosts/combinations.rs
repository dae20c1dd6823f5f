//! `mtls.port` with a canary route, a policy, and clients other than a host's sidecar.

use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::binaries::GrpcLibrary;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{GATEWAY, gateway_spec, http_route, listener};
use maille_tests::grpc_apps::{self, GrpcCall};
use maille_tests::hosts::{Host, run_in_netns, start_network};
use maille_tests::mesh::{NAMESPACE, await_ok, object, route, send_line};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, set_mtls, workload};

const HTTP: u16 = 8080;

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let output = cluster
        .cli(&line.split_whitespace().collect::<Vec<_>>())
        .await?;
    ensure!(output.code == Some(0), "{line}: {output:?}");
    Ok(output.stdout)
}

/// Starts a sidecar with a listener for `stable`, which is a Service or an import.
async fn caller(cluster: &Cluster, kind: &str) -> anyhow::Result<(Sidecar, SocketAddr)> {
    let (plan, listen) = (SidecarSpec::client(NAMESPACE, "caller"), ports::free());
    let upstream =
        json!({"listen": listen, "service": {"kind": kind, "name": "stable", "port": 80}});
    let spec = json!({"serviceAccount": "caller", "upstreams": [upstream]});
    let manifest = object("Workload", "caller", &spec);
    wait::until_slow("the destination exists", TIMEOUT, async || {
        cluster.apply(&manifest).await
    })
    .await?;
    Ok((Sidecar::start(cluster, plan).await?, listen))
}

fn manifest(edge: SocketAddr) -> String {
    let service = |name: &str| {
        let ports = json!([{"port": 80, "targetPort": HTTP}]);
        object(
            "Service",
            name,
            &json!({"selector": {"app": name}, "ports": ports}),
        )
    };
    let backends = ["stable", "canary"].map(|name| json!({"name": name, "port": 80}));
    let rule = json!({"backendRefs": backends});
    let policy = json!({
        "targetRef": {"name": "stable"},
        "action": "Deny", "rules": [{"to": [{"paths": ["/admin"]}]}],
    });
    let gateway = gateway_spec(&[listener("http", "HTTP", edge.port())]);
    let objects = [
        service("stable"),
        service("canary"),
        route("stable", &json!([rule])),
        object("Gateway", GATEWAY, &gateway),
        http_route("edge", &[rule]),
        object("AuthorizationPolicy", "no-admin", &policy),
        object("ServiceExport", "stable", &Value::Null),
    ];
    objects.join("\n---\n")
}

async fn check(listen: SocketAddr) -> anyhow::Result<()> {
    for (line, status) in [("GET /", 200), ("GET /admin", 403)].repeat(12) {
        let response = send_line(listen, line).await?;
        ensure!(response.status == status, "{listen}, {line}: {response:?}");
    }
    Ok(())
}

#[test]
fn a_gateway_a_peer_and_proxyless_grpc_follow_each_step() {
    run_in_netns(async {
        let (cluster, edge) = (start_network().await?, ports::free());
        let east = Cluster::bootstrap_in("east.test", 1, |_| ()).await?;
        let at = |mesh: &Cluster| format!("--at {}", mesh.controllers[0].address("xds"));
        let invitation = run(&east, &format!("peering invite {}", at(&east))).await?;
        run(
            &cluster,
            &format!("peering accept {invitation} {}", at(&cluster)),
        )
        .await?;
        cluster.apply(&manifest(edge)).await?;
        let (mut hosts, mut applications) = (Vec::new(), Vec::new());
        for (name, number) in [("stable", 21), ("canary", 22)] {
            let options = format!("--inbound-ports={HTTP}");
            let mut host = Host::create(&cluster, name, number, &options).await?;
            let address = SocketAddr::from(([0; 4], HTTP));
            let start = async move { Ok(Application::start_at(name, address).await?) };
            applications.push(host.run(start).await?);
            let plan = workload(name, &[(HTTP, "detect")]);
            host.start_sidecar(&cluster, plan, |_| ()).await?;
            hosts.push(host);
        }
        let _gateway = Sidecar::start(&cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?;
        let agent = SidecarSpec::client(NAMESPACE, "app").with_kind(SidecarKind::Grpc);
        let agent = Sidecar::start(&cluster, agent).await?;
        let (_caller, local) = caller(&cluster, "Service").await?;
        let (_peer, import) = caller(&east, "ServiceImport").await?;
        for listen in [local, edge, import] {
            await_ok(listen).await?;
        }

        let call = GrpcCall::xds(GrpcLibrary::Go, &agent, &grpc_apps::target("stable"));
        let check_local_clients = async || {
            tokio::try_join!(check(local), check(edge))?;
            let tally = call.execute().await?;
            ensure!(tally.ok > 0 && tally.failed == 0, "{tally:?}");
            Ok(())
        };
        for port in ["Mesh", "PreferMesh", "PreferApplication", "Application"] {
            let mtls = json!({"mode": "Strict", "port": port});
            set_mtls(&cluster, &[&hosts[0], &hosts[1]], mtls).await?;
            check_local_clients().await?;
            check(import).await?;
        }
        // Only the peered mesh still needs this port.
        for host in &hosts {
            let rule = "iptables -t raw -A PREROUTING -i eth0 -p tcp --dport 4743 -j DROP";
            host.shell(rule).await?;
        }
        check_local_clients().await?;
        ensure!(applications.iter().all(|it| it.requests() > 0));

        let checker = Checker::for_hosts(&cluster);
        checker
            .warns("host-ports-restricted", &["shop/stable"])
            .await?;
        let allowed = json!({"rules": [{"to": [{"ports": [HTTP]}]}]});
        cluster
            .apply(&object("AuthorizationPolicy", "ports", &allowed))
            .await?;
        checker.passes("host-ports-restricted").await.map(drop)
    });
}
