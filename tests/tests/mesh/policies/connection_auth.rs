//! NTLM and Negotiate, which authenticate a connection that only Maille's sidecar keeps apart.

use maille_tests::mesh::{Mesh, request};
use maille_tests::sidecar::SidecarKind;

use super::*;

for_each_kind!(a_login_passes_unless_an_envoy_would_share_its_connection);

async fn a_login_passes_unless_an_envoy_would_share_its_connection(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["web"]).await?;
    let listen = mesh.add_service("web", "web").await?;
    await_status(listen, ["GET /", ""], 200).await?;
    let has_envoy = kinds.contains(&SidecarKind::Envoy);
    let login_status = if has_envoy { 403 } else { 200 };
    for (name, value, expected) in [
        ("authorization", "NTLM TlRMTVNTUAAB", login_status),
        ("authorization", "negotiate YIIJ", login_status),
        ("proxy-authorization", "Negotiate YIIJ", login_status),
        ("authorization", "Bearer NTLM", 200),
    ] {
        let mut request = request("GET /")?;
        request.headers_mut().insert(name, value.parse()?);
        let response = client::send(listen, request).await?;
        ensure!(response.status == expected, "{value}: {response:?}");
        let is_explained = response.headers.contains_key("maille-error");
        ensure!(is_explained == (expected == 403), "{value}: {response:?}");
    }

    let header = "authorization: NTLM TlRMTVNTUAAB";
    let why = [
        "why",
        "--from=caller",
        "http://web/",
        "-nshop",
        "-H",
        header,
    ];
    let output = mesh.cluster.cli(&why).await?;
    let is_predicted = output.stdout.contains("Envoy rejects NTLM");
    ensure!(is_predicted == has_envoy, "{output:?}");
    Ok(())
}
