//! An Envoy client in `maille stat`. Envoy reports a denial as a success, so the server supplies
//! it.

use anyhow::ensure;
use maille_tests::mesh::{NAMESPACE, await_ok};
use maille_tests::sidecar::{SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::json;

use super::fixture::{Fixture, TIMEOUT, send};

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_denials_are_counted() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let _api = fixture.add_server("api", "http").await?;
    let _probe = fixture.add_server("probe", "http").await?;
    fixture.deny_admin_path().await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Envoy);
    let [api, probe] = fixture.add_client_with(plan, ["api", "probe"]).await?;
    let admin = fixture.admin();
    // Envoy does not count requests before its first report.
    wait::until_slow("Envoy reports", TIMEOUT, async || {
        await_ok(probe).await?;
        let output = admin.json("stat svc/probe").await?;
        ensure!(output["rows"][0]["requests"].as_u64() > Some(0), "{output}");
        anyhow::Ok(())
    })
    .await?;

    send(api, 2, "GET / x-reply-status=500", 500).await?;
    send(api, 7, "GET /", 200).await?;
    send(api, 3, "GET /admin", 403).await?;
    let row = json!({"requests": 12, "succeeded": 7, "failed": 2, "denied": 3});
    let cases = [
        ("stat svc/api", row.clone()),
        ("stat workload --to api", row.clone()),
        ("stat pod/api --from caller", row),
    ];
    admin.await_rows(&cases).await
}
