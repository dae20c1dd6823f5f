//! A host that was down past its certificate's expiry renews without a join token, unless the
//! certificate was revoked meanwhile, in which case it reports why.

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

use crate::clients::proxy_status::check_expired_certificates_are_reported;

/// All scenarios wait for certificates to expire, so they run concurrently, each in its own mesh.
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

/// The shortest allowed certificate lifetime.
const LEAF_LIFETIME: &str = "1m";
/// The lifetime plus a polling margin.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(90);
/// Time from a start to the first rejected renewal.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Renewal happens with at least 40% of the lifetime left. A certificate that expires sooner than
/// this has been replaced on disk, and its record may be pruned.
const MIN_REMAINING_SECONDS: i64 = 10;

fn now() -> anyhow::Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(since.as_secs().try_into()?)
}

/// Returns a workload's issuance records.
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

/// Kills a sidecar's processes and deletes its join token.
async fn stop_and_remove_token(sidecar: &mut Sidecar) -> anyhow::Result<()> {
    let running = [sidecar.envoy.take(), sidecar.process.take()];
    for process in running.into_iter().flatten() {
        process.kill().await?;
    }
    std::fs::remove_file(sidecar.config_path().with_file_name("token"))
        .context("cannot remove the join token")
}

/// Waits until all of these certificates have expired.
async fn wait_for_expiry(records: &[api::IssuanceRecord]) -> anyhow::Result<()> {
    let last = records.iter().map(|record| record.not_after).max();
    let last = last.context("no issuance record")?;
    wait::until(
        "the certificates have expired",
        EXPIRY_TIMEOUT,
        async || {
            let remaining = last - now()?;
            ensure!(remaining < 0, "{remaining} s remain");
            anyhow::Ok(())
        },
    )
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
    wait::until(
        "the revoked sidecar reports the reason",
        REJECTION_TIMEOUT,
        async || {
            let ready = client::get(stolen.metrics, "/ready").await?;
            let has_reason = ready.body.contains("was revoked: its host was stolen");
            ensure!(
                ready.status == 503 && has_reason,
                "{} {}",
                ready.status,
                ready.body
            );
            anyhow::Ok(())
        },
    )
    .await?;
    let issued = certificates(&cluster, &stolen).await?;
    let is_old =
        |record: &api::IssuanceRecord| lost.iter().any(|lost| lost.serial == record.serial);
    ensure!(issued.iter().all(is_old), "{issued:?}");
    Ok(())
}
