//! `Upgrade: h2c` requests, as Java's HTTP client and `curl --http2` send them, are served without
//! an upgrade.

use anyhow::ensure;
use maille_tests::mesh::{Mesh, await_ok, send_line};
use maille_tests::sidecar::SidecarKind;

for_each_kind!(an_ignored_upgrade_does_not_affect_the_request);

const UPGRADE_REQUEST: &str =
    "GET /a connection=upgrade,http2-settings http2-settings=AAMAAABk upgrade=h2c";

async fn an_ignored_upgrade_does_not_affect_the_request(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listen = mesh.add_service("web", "one").await?;
    await_ok(listen).await?;
    let response = send_line(listen, UPGRADE_REQUEST).await?;
    ensure!(response.status == 200, "{response:?}");
    let echo = response.echoed()?;
    ensure!(
        echo.field("path") == "/a" && echo.header("upgrade").is_empty(),
        "{echo:?}"
    );
    Ok(())
}
