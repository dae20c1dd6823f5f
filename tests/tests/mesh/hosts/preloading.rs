//! A first call works while the controllers are down, if the sidecar has preloaded its Service.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::dns::DnsClient;
use maille_tests::mesh::{Mesh, NAMESPACE, object, object_in, send_line, service};
use maille_tests::{client, process, wait};
use serde_json::{Value, json};

use crate::shared_host::run_in_netns;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Waits until the caller has the endpoints of exactly these Services.
async fn await_preloaded(mesh: &Mesh, expected: &[String]) -> anyhow::Result<()> {
    wait::until("the sidecar has preloaded", TIMEOUT, async || {
        let config = client::get(mesh.caller.admin, "/config").await?;
        let config: Value = serde_json::from_str(&config.body)?;
        let endpoints = config["endpoints"].as_object().context("no endpoints")?;
        let found = Vec::from_iter(endpoints.keys().map(|it| it.trim_end_matches(":80")));
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
    .await
}

/// Calls a Service as an application does: by its name, and through the redirection.
async fn call(mesh: &Mesh, name: &str) -> anyhow::Result<u16> {
    let dns = DnsClient::new(mesh.caller.dns).await?;
    let (address, _): (IpAddr, _) = dns.v4(&format!("{name}.{NAMESPACE}.mesh")).await?;
    Ok(send_line(SocketAddr::new(address, 80), "GET /")
        .await?
        .status)
}

#[test]
fn a_sidecar_preloads_its_scope_or_else_the_first_64_services_of_its_namespace() {
    run_in_netns(async {
        let mut mesh = Mesh::start("http", &["api"]).await?;
        let port = mesh.caller.outbound.port();
        let script = format!(
            "ip route add 240.0.0.0/4 dev lo src 127.0.0.1
             iptables -t nat -A OUTPUT -p tcp -d 240.0.0.0/4 -j REDIRECT --to-ports {port}"
        );
        let output = process::run("sh".as_ref(), &["-ec", &script], TIMEOUT).await?;
        ensure!(output.code == Some(0), "{output:?}");

        let names = Vec::from_iter((10..80).map(|number| format!("s{number}")));
        let mut objects = Vec::from_iter(
            names
                .iter()
                .map(|it| service(it, "api", "http").to_string()),
        );
        let ports = json!({"ports": [{"port": 80}]});
        objects.extend(["ledger", "vault"].map(|name| object_in("bank", "Service", name, &ports)));
        mesh.apply(&objects.join("\n---\n")).await?;
        let own = Vec::from_iter(names[..64].iter().map(|it| format!("{NAMESPACE}/{it}")));
        await_preloaded(&mesh, &own).await?;

        let scope = json!({"serviceAccount": "caller", "scope": ["s78", "s79", "bank/*"]});
        mesh.apply(&object("Workload", "caller", &scope)).await?;
        let scoped = ["bank/ledger", "bank/vault", "shop/s78", "shop/s79"].map(String::from);
        await_preloaded(&mesh, &scoped).await?;
        // A scope restricts nothing.
        ensure!(call(&mesh, "s10").await? == 200);

        mesh.cluster.kill(0).await?;
        ensure!(call(&mesh, "s78").await? == 200);
        let sidecar = mesh
            .caller
            .process
            .take()
            .context("the sidecar has exited")?;
        sidecar.stop(TIMEOUT).await?;
        mesh.caller.restart().await?;
        mesh.caller.ready().await?;
        ensure!(call(&mesh, "s79").await? == 200);
        Ok(())
    });
}
