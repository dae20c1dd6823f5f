//! A host that slept past its certificate's end goes on without a join token. One whose certificate was revoked meanwhile gets nothing, and says so.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, answers, object, service};
use maille_tests::ports;
use maille_tests::sidecar::{Kind, Plan, Sidecar};
use maille_tests::wait;
use serde_json::json;
use xds_api::generated::maille::v1 as api;

use crate::proxy_status::whose_certificate_has_ended_is_named;

/// All of them wait until certificates have ended: they do it at the same time, each in a mesh of its own.
#[tokio::test(flavor = "multi_thread")]
async fn native_and_envoy_sidecars_renew_expired_certificates_unless_revoked() -> anyhow::Result<()>
{
    let slept = async |kind: Kind| {
        let outcome = who_slept_goes_on_without_a_token_unless_revoked([kind; 2]).await;
        outcome.with_context(|| format!("{kind:?}"))
    };
    tokio::try_join!(
        slept(Kind::Native),
        slept(Kind::Envoy),
        whose_certificate_has_ended_is_named(),
    )?;
    Ok(())
}

/// The shortest life of a certificate.
const LEAF: &str = "1m";
/// That, and a look.
const ENDED_LIMIT: Duration = Duration::from_secs(90);
/// From a start to the first refusal.
const REFUSED_LIMIT: Duration = Duration::from_secs(30);

/// A renewal comes when two fifths of a certificate's life are left at the least: what ends sooner is on nobody's disk any more, and its record may go.
const LEFT_SECONDS: i64 = 10;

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
    let answer = cluster.any().await?.issuance_log(request).await?;
    let (mut stream, mut records) = (answer.into_inner(), Vec::new());
    while let Some(record) = stream.message().await? {
        records.push(record);
    }
    Ok(records)
}

/// Ends all of a sidecar, and takes away what its first certificate was got by.
async fn fall_asleep(sidecar: &mut Sidecar) -> anyhow::Result<()> {
    let running = [sidecar.envoy.take(), sidecar.process.take()];
    for process in running.into_iter().flatten() {
        process.kill().await?;
    }
    std::fs::remove_file(sidecar.file().with_file_name("token")).context("its join token")
}

/// Waits until none of these certificates holds any more.
async fn ended(records: &[api::IssuanceRecord]) -> anyhow::Result<()> {
    let last = records.iter().map(|record| record.not_after).max();
    let last = last.context("none is on record")?;
    wait::until("the certificates have ended", ENDED_LIMIT, async || {
        let left = last - now()?;
        ensure!(left < 0, "not for another {left} s");
        anyhow::Ok(())
    })
    .await
}

async fn who_slept_goes_on_without_a_token_unless_revoked(
    [calls, serves]: [Kind; 2],
) -> anyhow::Result<()> {
    let cluster = Cluster::found_with(1, |config| config["leafLifetime"] = json!(LEAF)).await?;
    let address = ports::free();
    let _application = Application::start_at("web", address).await?;
    let web = Plan::server(NAMESPACE, "web", "http", address).of(serves);
    let mut web = Sidecar::start(&cluster, web).await?;
    let stolen = Plan::caller(NAMESPACE, "stolen").of(serves);
    let mut stolen = Sidecar::start(&cluster, stolen).await?;
    let caller = Plan::caller(NAMESPACE, "caller").of(calls);
    let _caller = Sidecar::start(&cluster, caller).await?;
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
    answers(listen).await?;

    fall_asleep(&mut web).await?;
    fall_asleep(&mut stolen).await?;
    let lost = certificates(&cluster, &stolen).await?;
    let until = now()? + LEFT_SECONDS;
    for certificate in lost.iter().filter(|one| one.not_after > until) {
        let reason = "its host was stolen";
        let revoke = ["ca", "revoke", &certificate.serial, "--reason", reason];
        let revoked = cluster.cli(&revoke).await?;
        ensure!(revoked.code == Some(0), "{revoked:?}");
    }
    ended(&certificates(&cluster, &web).await?).await?;
    ended(&lost).await?;

    web.restart().await?;
    web.ready().await?;
    answers(listen).await?;

    stolen.restart().await?;
    wait::until("the revoked one says why", REFUSED_LIMIT, async || {
        let ready = client::get(stolen.metrics, "/ready").await?;
        let told = ready.body.contains("was revoked: its host was stolen");
        ensure!(
            ready.status == 503 && told,
            "{} {}",
            ready.status,
            ready.body
        );
        anyhow::Ok(())
    })
    .await?;
    let issued = certificates(&cluster, &stolen).await?;
    let known = |one: &api::IssuanceRecord| lost.iter().any(|lost| lost.serial == one.serial);
    ensure!(issued.iter().all(known), "{issued:?}");
    Ok(())
}
