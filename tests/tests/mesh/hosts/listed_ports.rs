//! The ports in the configuration of a host's sidecar, and applications that listen on loopback.

use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::hosts::{HOST_NETWORK, Host, run_in_netns, start_network};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::{Value, json};

use super::{TIMEOUT, is_identified, set_mtls, workload};

/// The application listens on all addresses.
const PUBLIC: u16 = 8080;
/// The application listens only on loopback.
const PRIVATE: u16 = 8081;
/// Likewise, but the port has an `application`, and is in `--inbound-ports`.
const PUBLISHED: u16 = 8082;
/// Likewise, but the port only has an `application`.
const UNPUBLISHED: u16 = 8083;

#[test]
fn listed_ports_are_protected_and_loopback_needs_mtls() {
    run_in_netns(check_listed_ports(SidecarKind::Native));
}

mod envoy {
    use super::*;

    #[test]
    fn listed_ports_are_protected_and_loopback_needs_mtls() {
        run_in_netns(check_listed_ports(SidecarKind::Envoy));
    }
}

async fn check_listed_ports(kind: SidecarKind) -> anyhow::Result<()> {
    let cluster = start_network().await?;
    // The file appears after the rules, so only the sidecar's start can add its ports.
    let file = cluster.path().join("proxy.yaml");
    let explicit = match kind {
        // Envoy needs NAT, which redirects no listed port.
        SidecarKind::Envoy => format!("{PUBLIC},{PRIVATE},{PUBLISHED}"),
        _ => format!("{PRIVATE},{PUBLISHED}"),
    };
    let option = format!(
        "--proxy-config={} --inbound-ports={explicit}",
        file.display()
    );
    let mut db = Host::create(&cluster, "db", 21, &option).await?;
    let option = format!("--outbound-networks={HOST_NETWORK}");
    let mut web = Host::create(&cluster, "web", 22, &option).await?;
    let serve = |ip: [u8; 4], port| Application::start_at("db", SocketAddr::from((ip, port)));
    let starting = db.run(async move {
        let public = serve([0; 4], PUBLIC).await?;
        let private = serve([127, 0, 0, 1], PRIVATE).await?;
        let published = serve([127, 0, 0, 1], PUBLISHED).await?;
        Ok([
            public,
            private,
            published,
            serve([127, 0, 0, 1], UNPUBLISHED).await?,
        ])
    });
    let _servers = starting.await?;
    let ports = [PUBLIC, PRIVATE, PUBLISHED, UNPUBLISHED];
    let plan = workload("db", &ports.map(|port| (port, "http1"))).with_kind(kind);
    let install_config = |config: &mut Value| {
        config["workload"]["ports"][0]["application"] = Value::Null;
        config["workload"]["ports"][1]["application"] = Value::Null;
        std::fs::write(&file, config.to_string()).expect("the directory exists");
    };
    tokio::try_join!(
        db.start_sidecar(&cluster, plan, install_config),
        web.start_sidecar(&cluster, workload("web", &[]), |_| ()),
    )?;

    // The test's own namespace is outside the mesh.
    let await_outsider = async |expected: [bool; 4]| {
        wait::until("the mesh admits the right clients", TIMEOUT, async || {
            for (port, is_admitted) in ports.into_iter().zip(expected) {
                ensure!(web.run(is_identified(db.port(port))).await?);
                let result = is_identified(db.port(port)).await;
                ensure!(result.is_ok() == is_admitted, "{port}: {result:?}");
            }
            Ok(())
        })
        .await
    };
    await_outsider([true, false, true, false]).await?;
    set_mtls(&cluster, &[&db], json!({"mode": "Strict"})).await?;
    await_outsider([false; 4]).await?;
    let check = Checker::for_hosts(&cluster);
    check.passes("policies-hold").await?;

    let init = Binaries::get().init();
    db.shell(&format!("{} --remove", init.display())).await?;
    check
        .fails("policies-hold", &["host shop/db (port 8080): "])
        .await?;

    let settings = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings", "metadata": {"name": "default"},
        "spec": {"mtls": {"mode": "Strict"}, "egress": {"mode": "Deny"}},
    });
    cluster.apply(&settings.to_string()).await?;
    check
        .warns("proxies-enforce", &["the hosts shop/db, shop/web, which"])
        .await?;
    web.shell(&format!(
        "{} --mode=host --watched --proxy-gid=2740 --outbound-networks=0.0.0.0/0,::/0",
        init.display()
    ))
    .await?;
    check
        .warns("proxies-enforce", &["the hosts shop/db, which"])
        .await
        .map(drop)
}
