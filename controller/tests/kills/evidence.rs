//! Verification of every controller's state after the kills.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::future::{join_all, try_join_all};
use xds_api::maille::v1 as api;

use crate::admin::Client;
use crate::cluster::{Cluster, POLL_INTERVAL};
use crate::writers::AckCounts;

/// A restarted controller must apply its whole log and build every resource once to hash it.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Missing objects to list in a report.
const MAX_EXAMPLES: usize = 5;

/// The outcome of a run.
#[derive(Debug, Default)]
pub struct LossReport {
    /// Acknowledged objects that are missing, by controller.
    pub missing: BTreeMap<String, Vec<(String, String)>>,
    /// Each controller's state at the same log entry, if they differ.
    pub diverged: Vec<String>,
    /// The number of resource types compared.
    pub types: usize,
}

impl LossReport {
    /// Compares each controller's objects with the acknowledged writes and with the other
    /// controllers.
    pub async fn collect(cluster: &mut Cluster, counts: &AckCounts) -> anyhow::Result<Self> {
        let statuses = wait_for_convergence(cluster).await?;
        let mut report = Self::default();
        let views: Vec<StateDigest> = statuses.iter().map(StateDigest::from_status).collect();
        report.types = views[0].resources.len();
        if views.iter().any(|view| *view != views[0]) {
            report.diverged = views.iter().map(ToString::to_string).collect();
        }
        // Query concurrently, because each call takes seconds.
        let calls = cluster.controllers.iter();
        let found = try_join_all(calls.map(|node| objects(node.slow_client.clone()))).await?;
        for (node, present) in cluster.controllers.iter().zip(found) {
            let missing: Vec<_> = counts
                .objects()
                .filter(|object| !present.contains(object))
                .collect();
            if !missing.is_empty() {
                report.missing.insert(node.name.clone(), missing);
            }
        }
        Ok(report)
    }

    /// Returns the number of acknowledged writes that at least one controller lacks.
    pub fn lost(&self) -> usize {
        self.missing
            .values()
            .flatten()
            .collect::<HashSet<_>>()
            .len()
    }

    /// Returns whether no write is lost and all controllers have the same state.
    pub fn is_clean(&self) -> bool {
        self.missing.is_empty() && self.diverged.is_empty()
    }
}

impl fmt::Display for LossReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} lost", self.lost())?;
        for (controller, missing) in &self.missing {
            let examples = &missing[..missing.len().min(MAX_EXAMPLES)];
            write!(
                f,
                "; {controller} lacks {}, among them {examples:?}",
                missing.len()
            )?;
        }
        match self.diverged.as_slice() {
            [] => write!(
                f,
                "; all controllers equal, {} types of resources",
                self.types
            ),
            diverged => write!(f, "; unequal: {}", diverged.join(" | ")),
        }
    }
}

/// The state that must be equal on all controllers.
#[derive(Debug, PartialEq, Eq)]
struct StateDigest {
    applied: u64,
    index: u64,
    incarnation: u64,
    mesh: String,
    resources: BTreeMap<String, String>,
}

impl StateDigest {
    fn from_status(status: &api::StatusResponse) -> Self {
        let state = status.state.clone().unwrap_or_default();
        Self {
            applied: status.applied,
            index: state.index,
            incarnation: state.incarnation,
            mesh: status.mesh_hash.clone(),
            resources: status.resource_hashes.clone().into_iter().collect(),
        }
    }
}

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "entry {} index {} mesh {:.12}",
            self.applied, self.index, self.mesh
        )?;
        for (name, hash) in &self.resources {
            write!(f, " {name} {hash:.12}")?;
        }
        Ok(())
    }
}

/// Returns the last log entry that each controller has applied.
pub async fn applied_indexes(cluster: &mut Cluster) -> anyhow::Result<Vec<u64>> {
    cluster.leader().await?;
    let mut indexes = Vec::new();
    for node in &mut cluster.controllers {
        // A controller that has exited is reported below.
        let status = node.slow_client.status(api::StatusRequest {}).await;
        indexes.push(status.map_or(0, |status| status.get_ref().applied));
    }
    cluster.check_alive()?;
    Ok(indexes)
}

/// Makes every controller apply all acknowledged writes, by issuing a linearizable read.
async fn catch_up(cluster: &Cluster) {
    let calls = cluster.controllers.iter().map(|node| {
        let mut client = node.slow_client.clone();
        let request = api::GetRequest {
            kind: "MeshSettings".to_owned(),
            ..Default::default()
        };
        async move { client.get(request).await }
    });
    // After data loss, a read may never succeed. The controller's state is checked anyway.
    join_all(calls).await;
}

/// Waits until every controller has applied the last committed entry.
async fn wait_for_convergence(cluster: &mut Cluster) -> anyhow::Result<Vec<api::StatusResponse>> {
    cluster.leader().await?;
    // Each status call hashes the whole mesh, so catch up first to need only one round.
    catch_up(cluster).await;
    let deadline = Instant::now() + CONVERGE_TIMEOUT;
    loop {
        cluster.check_alive()?;
        let calls = cluster.controllers.iter().map(|node| {
            let mut client = node.slow_client.clone();
            async move { client.status(api::StatusRequest {}).await }
        });
        let responses = join_all(calls).await;
        let descriptions: Vec<String> = responses
            .iter()
            .map(|response| format!("{response:.200?}"))
            .collect();
        let statuses: Vec<_> = responses
            .into_iter()
            .flatten()
            .map(tonic::Response::into_inner)
            .collect();
        let committed = statuses
            .iter()
            .map(|status| status.committed)
            .max()
            .unwrap_or_default();
        let is_converged = statuses.len() == cluster.controllers.len()
            && statuses.iter().all(|status| status.applied == committed);
        if is_converged {
            return Ok(statuses);
        }
        ensure!(
            Instant::now() < deadline,
            "no convergence within {CONVERGE_TIMEOUT:?}: {}",
            descriptions.join("\n")
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns all objects that a controller has applied.
async fn objects(mut client: Client) -> anyhow::Result<HashSet<(String, String)>> {
    let request = api::GetRequest {
        kind: "all".to_owned(),
        all_namespaces: true,
        consistency: api::Consistency::Stale.into(),
        ..Default::default()
    };
    let objects = client.get(request).await?.into_inner().objects;
    Ok(objects
        .into_iter()
        .map(|object| (object.namespace, object.name))
        .collect())
}
