//! A blue/green switch of a protected Service, while a client or a server lags.

use maille_tests::issuer::inline_issuer_and_token;
use maille_tests::mesh::{Mesh, NAMESPACE, send_line, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wire::Wire;
use rustix::process::Signal;

use super::*;

/// Longer than a handover lasts when no client lags.
const LAG: Duration = Duration::from_secs(5);

for_each_kind!(a_selector_switch_keeps_the_policy_whichever_proxy_lags);

/// Restarts a sidecar, so that it reaches the controller through a wire.
async fn reconnect(sidecar: &mut Sidecar) -> anyhow::Result<Wire> {
    let mut config: Value = serde_json::from_slice(&std::fs::read(sidecar.config_path())?)?;
    let wire = Wire::to(serde_json::from_value(config["controllers"][0].take())?).await?;
    config["controllers"] = json!([wire.address]);
    std::fs::write(sidecar.config_path(), config.to_string())?;
    sidecar.restart().await?;
    sidecar.ready().await?;
    Ok(wire)
}

/// Sends requests without a token for some time. None may succeed.
async fn stays_closed(listen: SocketAddr, time: Duration) -> anyhow::Result<()> {
    let (start, mut ticks) = (
        tokio::time::Instant::now(),
        tokio::time::interval(time / 50),
    );
    while ticks.tick().await < start + time {
        let response = send_line(listen, "GET /").await?;
        ensure!(response.status != 200, "{response:?}");
    }
    Ok(())
}

async fn a_selector_switch_keeps_the_policy_whichever_proxy_lags(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["blue", "green"]).await?;
    let (client, server) = (&mut mesh.caller, mesh.servers.get_mut("blue").unwrap());
    let (client, server) = tokio::try_join!(reconnect(client), reconnect(&mut server.sidecar))?;
    let web = mesh.add_service("web", "blue").await?;
    let blue = mesh.add_service("blue", "blue").await?;
    let (issuer, token) = inline_issuer_and_token()?;
    mesh.apply(&web_policy("JWTPolicy", &json!({"issuers": [issuer]})))
        .await?;
    await_status(web, ["GET /", ""], 401).await?;
    let switch = async |app| {
        let service = service("web", app, "http").to_string();
        let output = mesh.cluster.cli_with_file(&["apply"], &service).await?;
        ensure!(output.code == Some(0), "{output:?}");
        Ok(output.stderr)
    };

    client.set_cut(true);
    switch("green").await?;
    stays_closed(web, LAG).await?;
    client.set_cut(false);
    // The former server drops the policy once the client has caught up.
    await_status(blue, ["GET /", ""], 200).await?;
    await_status(web, ["GET /", &token], 200).await?;

    server.set_cut(true);
    let warnings = switch("blue").await?;
    let lagging = format!("until they do: {NAMESPACE}/blue");
    ensure!(warnings.contains(&lagging), "{warnings}");
    await_status(web, ["GET /", ""], 503).await?;
    server.set_cut(false);
    stays_closed(web, LAG / 5).await?;
    await_status(web, ["GET /", &token], 200).await?;
    check(web, ["GET /", ""], 401).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_proxy_that_routes_to_the_former_server_delays_a_handover_and_it_is_named()
-> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["blue", "green"]).await?;
    // A sidecar of the same namespace would preload the Service.
    let unrelated = Sidecar::start(&mesh.cluster, SidecarSpec::client("jobs", "batch")).await?;
    let web = mesh.add_service("web", "blue").await?;
    let blue = mesh.add_service("blue", "blue").await?;
    let issuers = json!({"issuers": [inline_issuer_and_token()?.0]});
    mesh.apply(&web_policy("JWTPolicy", &issuers)).await?;
    await_status(blue, ["GET /", ""], 401).await?;
    drop(unrelated);
    let client = mesh.caller.process.as_ref().unwrap();
    client.signal(Signal::STOP)?;
    let cluster = &mesh.cluster;
    cluster
        .apply(&service("web", "green", "http").to_string())
        .await?;

    let cause = format!("proxy {NAMESPACE}/caller");
    for command in [
        "describe jwtpolicy web -nshop",
        "why -nshop --from caller http://web.shop.mesh/",
        "check --wait=0s",
    ] {
        maille_tests::wait::until_slow(command, Duration::from_secs(90), async || {
            let output = cluster.cli(&Vec::from_iter(command.split(' '))).await?;
            let text = Vec::from_iter(
                output
                    .stdout
                    .split_whitespace()
                    .chain(output.stderr.split_whitespace()),
            )
            .join(" ");
            ensure!(
                text.contains("former servers keep") && text.contains(&cause),
                "{text}"
            );
            Ok(())
        })
        .await?;
    }
    client.signal(Signal::CONT)?;
    check(web, ["GET /", ""], 401).await?;
    await_status(blue, ["GET /", ""], 200).await
}
