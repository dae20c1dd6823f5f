//! A host that slept past its certificate's end goes on without a join token. One whose certificate was revoked meanwhile gets nothing, and says so.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, await_ok, object, service};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::json;
use xds_api::generated::maille::v1 as api;

use crate::proxy_status::check_expired_certificates_are_reported;

/// All of them wait until certificates have ended: they do it at the same time, each in a mesh of its own.
#[tokio::test(flavor = "multi_thread")]
async fn native_and_envoy_sidecars_renew_expired_certificates_unless_revoked() -> anyhow::Result<()>
{
    let check_kind = async |kind: SidecarKind| {
        let result = check_renewal_after_expiry([kind; 2]).await;
        result.with_context(|| format!("{kind:?}"))
    };
    tokio::try_join!(
        check_kind(SidecarKind::Native),
        check_kind(SidecarKind::Envoy),
        check_expired_certificates_are_reported(),
    )?;
    Ok(())
}

/// The shortest life of a certificate.
const LEAF_LIFETIME: &str = "1m";
/// That, and a look.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(90);
/// From a start to the first refusal.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// A renewal comes when two fifths of a certificate's life are left at the least: what ends sooner is on nobody's disk any more, and its record may go.
const MIN_REMAINING_SECONDS: i64 = 10;

fn now() -> anyhow::Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(since.as_secs().try_into()?)
}

/// The certificates of a workload that are on record.
async fn certificates(
    cluster: &Cluster,
    sidecar: &Sidecar,
) -> anyhow::Result<Vec<api::IssuanceRecord>> {
    let request = api::IssuanceLogRequest {
        spiffe_id: sidecar.identity(),
        ..Default::default()
    };
    let response = cluster.any_admin().await?.issuance_log(request).await?;
    let (mut stream, mut records) = (response.into_inner(), Vec::new());
    while let Some(record) = stream.message().await? {
        records.push(record);
    }
    Ok(records)
}

/// Ends all of a sidecar, and takes away what its first certificate was got by.
async fn stop_and_remove_token(sidecar: &mut Sidecar) -> anyhow::Result<()> {
    let running = [sidecar.envoy.take(), sidecar.process.take()];
    for process in running.into_iter().flatten() {
        process.kill().await?;
    }
    std::fs::remove_file(sidecar.config_path().with_file_name("token")).context("its join token")
}

/// Waits until none of these certificates holds any more.
async fn wait_for_expiry(records: &[api::IssuanceRecord]) -> anyhow::Result<()> {
    let last = records.iter().map(|record| record.not_after).max();
    let last = last.context("none is on record")?;
    wait::until("the certificates have ended", EXPIRY_TIMEOUT, async || {
        let remaining = last - now()?;
        ensure!(remaining < 0, "not for another {remaining} s");
        anyhow::Ok(())
    })
    .await
}

async fn check_renewal_after_expiry(
    [client_kind, server_kind]: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let cluster =
        Cluster::bootstrap_with(1, |config| config["leafLifetime"] = json!(LEAF_LIFETIME)).await?;
    let address = ports::free();
    let _application = Application::start_at("web", address).await?;
    let web = SidecarSpec::server(NAMESPACE, "web", "http", address).with_kind(server_kind);
    let mut web = Sidecar::start(&cluster, web).await?;
    let stolen = SidecarSpec::client(NAMESPACE, "stolen").with_kind(server_kind);
    let mut stolen = Sidecar::start(&cluster, stolen).await?;
    let client = SidecarSpec::client(NAMESPACE, "caller").with_kind(client_kind);
    let _client = Sidecar::start(&cluster, client).await?;
    let listen = ports::free();
    let upstreams = json!([{"listen": listen, "service": {"name": "web", "port": 80}}]);
    let objects = [
        json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings",
            "metadata": {"name": "default"}, "spec": {"mtls": {"mode": "Strict"}},
        })
        .to_string(),
        service("web", "web", "http").to_string(),
        object(
            "Workload",
            "caller",
            &json!({"serviceAccount": "caller", "upstreams": upstreams}),
        ),
    ];
    cluster.apply(&objects.join("\n---\n")).await?;
    await_ok(listen).await?;

    stop_and_remove_token(&mut web).await?;
    stop_and_remove_token(&mut stolen).await?;
    let lost = certificates(&cluster, &stolen).await?;
    let cutoff = now()? + MIN_REMAINING_SECONDS;
    for certificate in lost.iter().filter(|record| record.not_after > cutoff) {
        let reason = "its host was stolen";
        let revoke = ["ca", "revoke", &certificate.serial, "--reason", reason];
        let revoked = cluster.cli(&revoke).await?;
        ensure!(revoked.code == Some(0), "{revoked:?}");
    }
    wait_for_expiry(&certificates(&cluster, &web).await?).await?;
    wait_for_expiry(&lost).await?;

    web.restart().await?;
    web.ready().await?;
    await_ok(listen).await?;

    stolen.restart().await?;
    wait::until("the revoked one says why", REJECTION_TIMEOUT, async || {
        let ready = client::get(stolen.metrics, "/ready").await?;
        let has_reason = ready.body.contains("was revoked: its host was stolen");
        ensure!(
            ready.status == 503 && has_reason,
            "{} {}",
            ready.status,
            ready.body
        );
        anyhow::Ok(())
    })
    .await?;
    let issued = certificates(&cluster, &stolen).await?;
    let is_old =
        |record: &api::IssuanceRecord| lost.iter().any(|lost| lost.serial == record.serial);
    ensure!(issued.iter().all(is_old), "{issued:?}");
    Ok(())
}
