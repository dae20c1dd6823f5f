//! Everyday operations give the results of a cluster without Maille, whatever Maille's condition.
//! The only exceptions are those that the page on failure behaviour lists.

mod operations;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use maille_tests::binaries::repository;
use maille_tests::check::Checker;
use maille_tests::kubernetes::{Crds, Kubernetes};

use crate::install::install_single;
use operations::{OPERATIONS, Team};

/// Maille's conditions, each with the script that leads to it from the previous one.
const CONDITIONS: [(&str, &str); 4] = [
    ("healthy", ""),
    (
        "unreachable",
        "iptables -I OUTPUT -p tcp --dport 8443 -j DROP",
    ),
    (
        "down",
        "iptables -D OUTPUT -p tcp --dport 8443 -j DROP
         kubectl -n maille-system scale statefulset maille-controller --replicas=0
         kubectl -n maille-system wait --for=delete pod/maille-controller-0 --timeout=120s",
    ),
    ("half-removed", "kubectl delete namespace maille-system"),
];

/// The errors of the operations that failed.
type Failures = BTreeMap<&'static str, String>;

#[test]
fn everyday_operations_work_as_without_maille() -> anyhow::Result<()> {
    let documented = documented_exceptions()?;
    Kubernetes::shared(async |cluster| {
        // The CRDs only store objects, so the oracle can run the operations on policies too.
        cluster.install_crds(Crds::GatewayApi).await?;
        cluster.install_crds(Crds::Maille).await?;
        let oracle = perform_all(&deploy_teams(cluster, "absent").await?).await;
        ensure!(oracle.iter().all(Failures::is_empty), "{oracle:#?}");
        cluster.kubectl(&["uncordon", "node1"]).await?;

        install_single(cluster, "gateways.enabled=true,gateways.ingresses=true").await?;
        let mut deployed = Vec::new();
        for (condition, _) in CONDITIONS {
            deployed.push(deploy_teams(cluster, condition).await?);
        }
        for ((condition, script), teams) in CONDITIONS.into_iter().zip(deployed) {
            cluster.run_as_user(script).await?;
            for (team, failures) in teams.iter().zip(perform_all(&teams).await) {
                let mut expected = BTreeSet::new();
                if team.is_meshed && condition != "healthy" {
                    expected.extend(documented.iter().map(String::as_str));
                }
                ensure!(
                    failures.keys().eq(&expected),
                    "in {}, expected {expected:?} to fail, but found {failures:#?}",
                    team.namespace
                );
            }
        }
        remove_leftovers(cluster).await
    })
}

/// Returns the first column of the page's table of blocked operations.
fn documented_exceptions() -> anyhow::Result<Vec<String>> {
    let page = std::fs::read_to_string(repository("docs/concepts/failure-behaviour.md"))?;
    let (_, table) = page
        .split_once("| Blocked operation |")
        .context("the table is missing")?;
    let rows = table.lines().skip(2);
    let names = rows.map_while(|row| Some(row.split('|').nth(1)?.trim().to_owned()));
    Ok(names.collect())
}

async fn deploy_teams<'a>(
    cluster: &'a Kubernetes,
    condition: &str,
) -> anyhow::Result<[Team<'a>; 2]> {
    let teams = [("meshed", true), ("unmeshed", false)].map(|(name, is_meshed)| Team {
        cluster,
        namespace: format!("{name}-{condition}"),
        is_meshed,
    });
    try_join_all(teams.iter().map(Team::deploy)).await?;
    Ok(teams)
}

async fn perform_all(teams: &[Team<'_>]) -> Vec<Failures> {
    let runs = teams.iter().map(async |team| {
        let mut failures = Failures::new();
        for (name, action) in OPERATIONS {
            if let Err(error) = team.perform(action).await {
                failures.insert(name, format!("{error:#}"));
            }
        }
        failures
    });
    join_all(runs).await
}

/// Runs the command that `check` prints, after which nothing is blocked.
async fn remove_leftovers(cluster: &Kubernetes) -> anyhow::Result<()> {
    let check = Checker::for_kubernetes(cluster);
    let words = ["maille-injector", "maille-validator"];
    check
        .with_args(&["--pre"])
        .warns("not-installed", &words)
        .await?;
    let report = check.fails("webhooks-registered", &words).await?;
    cluster
        .run_as_user(report.command("webhooks-registered", "kubectl delete")?)
        .await?;
    let kinds = "mutatingwebhookconfigurations,validatingwebhookconfigurations";
    let left = cluster.kubectl(&["get", kinds, "-oname"]).await?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}
