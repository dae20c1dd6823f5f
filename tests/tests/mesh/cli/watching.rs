//! Commands that wait for changes: `get --watch` and `rollout status`.

use std::time::Duration;

use maille_tests::binaries::Binaries;
use maille_tests::cluster::{self, Cluster};
use maille_tests::mesh::{NAMESPACE, policy, service};
use maille_tests::process::Process;
use maille_tests::wait;
use serde_json::json;
use xds_api::maille::v1 as api;

use super::{expect, expect_error, lines, run};

const TIMEOUT: Duration = Duration::from_secs(30);

fn start(cluster: &Cluster, name: &str, line: &str) -> Process {
    let admin = cluster.credentials.directory().to_str().unwrap();
    let words: Vec<&str> = ["--admin", admin]
        .into_iter()
        .chain(line.split(' '))
        .collect();
    Process::start(name, cluster.path(), &Binaries::get().cli(), &words).unwrap()
}

async fn await_output(process: &Process, text: &str) {
    let check = async || wait::ensure(process.log().contains(text), process.log());
    wait::until(text, TIMEOUT, check).await.unwrap();
}

fn timeout(timeout: &str) -> String {
    policy("api", &json!({"timeout": timeout}))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_prints_each_change_and_outlives_its_controller() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    cluster
        .apply(&service("api", "api", "http").to_string())
        .await?;
    cluster.apply(&timeout("1s")).await?;
    let watch = start(&cluster, "watch", "get trafficpolicies -n shop -w");
    await_output(&watch, "1s").await;
    cluster
        .apply(&service("other", "other", "http").to_string())
        .await?;
    cluster.apply(&timeout("2s")).await?;
    await_output(&watch, "2s").await;

    cluster.kill(0).await?;
    cluster.ready().await?;
    cluster::delete(&mut cluster.any_admin().await?, "tp", NAMESPACE, "api").await?;
    await_output(&watch, "TrafficPolicy shop/api was deleted").await;
    let mut table = lines(&watch.log());
    table.retain(|line| !line.starts_with("still trying") && !line.contains("deleted"));
    let expected = [
        "KIND NAMESPACE NAME SERVICE BALANCER RETRIES TIMEOUT",
        "TrafficPolicy shop api api - - 1s",
        "TrafficPolicy shop api api - - 2s",
        "TrafficPolicy shop api api - - 2s",
    ];
    assert_eq!(table, expected);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_status_waits_for_the_end_and_fails_after_a_rollback() -> anyhow::Result<()> {
    let cluster = &Cluster::bootstrap(1).await?;
    cluster
        .apply(&service("api", "api", "http").to_string())
        .await?;
    cluster.apply(&timeout("1s")).await?;
    expect(cluster, "rollout status", &["no rollout in progress"]).await;
    for (end, code, outcome) in [("abort", 1, "was rolled back"), ("finish", 0, "finished")] {
        let request = api::StageRequest {
            documents: vec![api::Document {
                file: "policy.json".to_owned(),
                text: timeout("2s"),
            }],
            share: 50,
            client: cluster::new_writer_id(),
            sequence: 1,
            ..Default::default()
        };
        let id = cluster
            .any_admin()
            .await?
            .stage(request)
            .await?
            .into_inner()
            .id;
        let stage = format!("rollout {id} is at 50%");
        expect(cluster, "rollout status --watch=false", &[&stage]).await;
        expect_error(
            cluster,
            "rollout status --timeout 2.5s",
            1,
            "did not end in 2.5s",
        )
        .await;

        let mut status = start(cluster, end, "rollout status");
        await_output(&status, "waiting for rollout").await;
        run(cluster, &format!("rollout {end}"), 0).await;
        assert_eq!(
            status.wait_exit(TIMEOUT).await?.code(),
            Some(code),
            "{}",
            status.log()
        );
        await_output(&status, &format!("rollout {id} {outcome}")).await;
    }
    Ok(())
}
