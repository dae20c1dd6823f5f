//! A cluster forms in any start order, accepts writes at any member, and keeps them when its leader
//! dies.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::{Cluster, apply, new_writer_id};
use maille_tests::mesh::{object, service};
use maille_tests::{client, wait};
use tonic::Code;
use xds_api::generated::maille::v1 as api;

/// The median must be below 0.8 s, but one failover may be slower, and other tests share the cores.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The CLI's exit code when no controller can serve a request.
const UNREACHABLE: i32 = 5;

fn list_request(consistency: api::Consistency) -> api::GetRequest {
    api::GetRequest {
        kind: "Service".into(),
        all_namespaces: true,
        consistency: consistency.into(),
        ..Default::default()
    }
}

async fn names(
    cluster: &Cluster,
    index: usize,
    consistency: api::Consistency,
) -> anyhow::Result<Vec<String>> {
    let response = cluster
        .admin(index)
        .await?
        .get(list_request(consistency))
        .await?
        .into_inner();
    Ok(response
        .objects
        .into_iter()
        .map(|object| object.name)
        .collect())
}

/// The write arrives before the first leader has set the feature level.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_accepts_every_kind_in_its_first_write() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(1, |_| ()).await?;
    cluster.start(0)?;
    let spec = serde_json::json!({"targetRef": {"name": "app"}, "total": {"requests": 5}});
    let limit = object("RateLimitPolicy", "limit", &spec);
    let yaml = format!("{}\n---\n{limit}", service("app", "app", "http"));
    let output = wait::until("the controller responds", FAILOVER_TIMEOUT, async || {
        let output = cluster.cli_with_file(&["apply"], &yaml).await?;
        ensure!(output.code != Some(UNREACHABLE), "{output:?}");
        anyhow::Ok(output)
    })
    .await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_report_the_leader_and_the_mesh_index() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let index = cluster
        .apply(&service("metered", "a", "http").to_string())
        .await?;
    wait::until("the metrics are up to date", FAILOVER_TIMEOUT, async || {
        // On a busy machine the leader may change between polls.
        let leader = cluster.ready().await?;
        for member in cluster.running() {
            let is_leader = u8::from(member == leader);
            let expected = [
                format!("maille_controller_raft_leads {is_leader}"),
                "maille_controller_raft_has_leader 1".into(),
                "maille_controller_authority_sealed 0".into(),
                "maille_controller_members 3".into(),
                format!("maille_controller_mesh_index {index}"),
                "maille_controller_mesh_objects 1".into(),
            ];
            let health = cluster.controllers[member].address("health");
            let scraped = client::get(health, "/metrics").await?.body;
            for line in &expected {
                ensure!(
                    scraped.lines().any(|found| found == line),
                    "no `{line}` in\n{scraped}"
                );
            }
        }
        Ok::<_, anyhow::Error>(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_in_any_start_order() -> anyhow::Result<()> {
    for order in [[2, 0, 1], [1, 2, 0]] {
        let mut cluster = Cluster::prepare(3, |_| ()).await?;
        cluster.start(order[0])?;
        // A single controller must wait indefinitely: it responds, but has no leader.
        let status = wait::until(
            "the first controller responds",
            Duration::from_secs(15),
            async || cluster.status(order[0]).await,
        )
        .await?;
        ensure!(
            status.leader.is_empty(),
            "one of three controllers bootstrapped a cluster: {status:?}"
        );
        cluster.start(order[1])?;
        cluster.start(order[2])?;
        cluster.ready().await?;
        let ids: Vec<String> = cluster
            .statuses()
            .await?
            .into_iter()
            .map(|status| status.cluster_id)
            .collect();
        ensure!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
        cluster.converged().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_to_any_controller_is_applied_once_and_read_everywhere() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let mut last = 0;
    for index in 0..3 {
        let mesh_index = cluster
            .apply_at(
                index,
                &service(&format!("by-{index}"), "a", "http").to_string(),
            )
            .await?;
        ensure!(
            mesh_index > last,
            "the mesh index went from {last} to {mesh_index}"
        );
        last = mesh_index;
        for reader in 0..3 {
            for consistency in [api::Consistency::Default, api::Consistency::Consistent] {
                let found = names(&cluster, reader, consistency).await?;
                ensure!(
                    found.contains(&format!("by-{index}")),
                    "controller {reader}, {consistency:?}: {found:?}"
                );
            }
        }
    }
    // The same write, retried at another controller, is applied once and gets the same index.
    let request = api::ApplyRequest {
        documents: vec![api::Document {
            file: "-".into(),
            text: service("twice", "a", "http").to_string(),
        }],
        client: new_writer_id(),
        sequence: 1,
        ..Default::default()
    };
    let first = cluster
        .admin(0)
        .await?
        .apply(request.clone())
        .await?
        .into_inner();
    let second = cluster.admin(1).await?.apply(request).await?.into_inner();
    ensure!(first == second, "{first:?} and then {second:?}");
    // A no-op write does not advance the index.
    let again = cluster
        .apply(&service("twice", "a", "http").to_string())
        .await?;
    ensure!(
        again == first.index,
        "an unchanged object moved the index from {} to {again}",
        first.index
    );
    cluster.converged().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_loses_no_write_and_rejoins() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    for round in 0..2 {
        let leader = cluster.ready().await?;
        let before = format!("before-{round}");
        cluster
            .apply_at(leader, &service(&before, "a", "http").to_string())
            .await?;
        cluster.kill(leader).await?;
        let during = format!("during-{round}");
        let yaml = service(&during, "a", "http").to_string();
        wait::until("a write is accepted again", FAILOVER_TIMEOUT, async || {
            apply(&mut cluster.any_admin().await?, &yaml).await
        })
        .await?;
        cluster.start(leader)?;
        cluster.ready().await?;
        for reader in 0..3 {
            let found = names(&cluster, reader, api::Consistency::Consistent).await?;
            ensure!(
                found.contains(&before) && found.contains(&during),
                "controller {reader}: {found:?}"
            );
        }
    }
    cluster.converged().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_only_stale_reads_succeed() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    cluster
        .apply(&service("kept", "a", "http").to_string())
        .await?;
    cluster.converged().await?;
    cluster.kill(1).await?;
    cluster.kill(2).await?;
    wait::until(
        "the survivor's leader lease has expired",
        FAILOVER_TIMEOUT,
        async || {
            let stale = cluster
                .admin(0)
                .await?
                .get(list_request(api::Consistency::Stale))
                .await?
                .into_inner();
            let age = stale.state.context("the response has no state")?.age_millis;
            wait::ensure(age > 1000, format!("its age is {age} ms")).map_err(anyhow::Error::msg)
        },
    )
    .await?;
    ensure!(names(&cluster, 0, api::Consistency::Stale).await? == ["kept"]);
    for consistency in [api::Consistency::Default, api::Consistency::Consistent] {
        let error = cluster
            .admin(0)
            .await?
            .get(list_request(consistency))
            .await
            .unwrap_err();
        ensure!(
            error.code() == Code::Unavailable,
            "{consistency:?}: {error}"
        );
    }
    let mut client = cluster.admin(0).await?;
    let write = client.apply(api::ApplyRequest {
        documents: vec![api::Document {
            file: "-".into(),
            text: service("lost", "a", "http").to_string(),
        }],
        client: new_writer_id(),
        sequence: 1,
        ..Default::default()
    });
    let error = write.await.unwrap_err();
    ensure!(
        matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded),
        "{error}"
    );
    cluster.start(1)?;
    cluster.ready().await?;
    ensure!(
        names(&cluster, 1, api::Consistency::Consistent)
            .await?
            .contains(&"kept".to_owned())
    );
    Ok(())
}
