//! Writes a change within the [handovers](controller_model::policies::handover) that it needs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use prost::Message;
use tokio::time::Instant;
use tracing::warn;
use xds_api::maille::v1::Proxy;
use xds_api::node::ENVOY_AGENT;

use super::{Consensus, ConsensusError};
use crate::util::analysis::BlockingPool;
use crate::util::clock::now_millis;
use controller_model::policies::handover::{Handover, HandoverPlan};
use controller_model::{Command, Name, Proposal, State};

/// How long a change waits for the servers' ACKs, which normally take milliseconds.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// A follower normally applies a write within one heartbeat of the leader.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Each poll queries every controller for its clients.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Envoy ACKs a listener before its workers use it.
const ENVOY_DELAY: Duration = Duration::from_millis(250);
/// The size of an object. It holds thousands of assignments.
const MAX_HANDOVER_BYTES: usize = 256 * 1024;
/// The workloads that a warning names.
const MAX_NAMED: usize = 3;

/// A write cannot do without its plan, so plans have no deadline, and never wait for advice.
static PLANNING: BlockingPool = BlockingPool::new(2);

/// The committed handovers of a change that is about to be written.
#[derive(Debug, Default)]
#[must_use = "servers keep the policies for longer unless `finish` is called"]
pub struct OpenHandovers {
    handovers: Vec<Handover>,
    warnings: Vec<String>,
    /// Boxed, because every write moves this value, and few have a plan.
    plan: Option<Box<HandoverPlan>>,
    /// The nodes whose ACKs the change waits for.
    awaited: BTreeSet<String>,
}

impl OpenHandovers {
    /// Sends the policies to the servers that will need them after `command`. Call
    /// [`Self::await_servers`] before writing it.
    ///
    /// The plan uses the local state, so the caller must have made a linearizable read, or must
    /// write only in its current term as the leader.
    pub async fn begin(
        consensus: &dyn Consensus,
        command: &Command,
    ) -> Result<Self, ConsensusError> {
        let mut open = Self::default();
        let state = consensus.state().borrow().clone();
        if !state.mesh().may_need_handover(command) {
            return Ok(open);
        }
        let command = command.clone();
        let planning = PLANNING.run(move || (HandoverPlan::new(&state, command), state));
        let (mut plan, state) = planning.await.map_err(|error| {
            ConsensusError::Unavailable(format!("cannot plan the policy handover: {error}"))
        })?;
        for mut handover in std::mem::take(&mut plan.handovers) {
            handover.name.name = hex::encode(rand::random::<[u8; 8]>());
            handover.started_at = (now_millis() / 1000).cast_signed();
            if handover.encoded_len() <= MAX_HANDOVER_BYTES {
                open.handovers.push(handover);
            } else {
                open.warnings.push(format!(
                    "this change moves too many policies of the namespace {} at once, so requests can get past them until all proxies have it; make such changes in smaller batches",
                    handover.name.namespace
                ));
            }
        }
        let assignments = open.handovers.iter().map(|handover| Handover {
            withheld: Vec::new(),
            ..handover.clone()
        });
        let indexes = try_join_all(assignments.map(|it| commit(consensus, it))).await?;
        let index = indexes.into_iter().max().unwrap_or_default();
        for handover in &mut open.handovers {
            handover.assigned_index = index;
            let workloads = handover.withheld_workloads();
            // Waiting again for a server that is known to lag would only delay every change.
            let workloads = workloads.filter(|it| state.mesh().withheld_ports(it).is_empty());
            open.awaited.extend(workloads.map(|it| it.to_string()));
        }
        open.plan = Some(Box::new(plan));
        Ok(open)
    }

    /// Returns whether [`Self::await_servers`] may take a while.
    pub fn awaits_servers(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the namespaces in which the change moves policies.
    pub fn namespaces(&self) -> BTreeSet<String> {
        self.handovers
            .iter()
            .map(|it| it.name.namespace.clone())
            .collect()
    }

    /// Waits for the servers' ACKs. One that does not respond in time gets no traffic until it
    /// does.
    ///
    /// `proxies` lists the connected and the expected proxies of some workloads, at all
    /// controllers.
    pub async fn await_servers<'a>(
        &mut self,
        consensus: &dyn Consensus,
        proxies: impl Fn(BTreeSet<Name>) -> BoxFuture<'a, Vec<Proxy>>,
    ) -> Result<(), ConsensusError> {
        let servers =
            BTreeSet::from_iter(self.handovers.iter().flat_map(Handover::withheld_workloads));
        let Some(first) = self.handovers.first().filter(|_| !servers.is_empty()) else {
            return Ok(());
        };
        let proxies = await_acks(
            || proxies(servers.clone()),
            &self.awaited,
            first.assigned_index,
        )
        .await;
        self.withhold(&proxies);
        let lagging = self.handovers.iter().filter(|it| !it.withheld.is_empty());
        try_join_all(lagging.map(|it| commit(consensus, it.clone())))
            .await
            .map(drop)
    }

    /// Keeps withholding only the servers that have not ACKed their policies.
    fn withhold(&mut self, proxies: &[Proxy]) {
        let mut lagging = BTreeSet::new();
        for handover in &mut self.handovers {
            handover.confirm(proxies);
            let names = handover.withheld_workloads();
            lagging.extend(names.map(|it| it.to_string()));
        }
        // A pod that is still starting is not expected to respond.
        lagging.retain(|node| proxies.iter().any(|it| it.node == *node));
        if !lagging.is_empty() {
            let mut names = Vec::from_iter(lagging.iter().take(MAX_NAMED).cloned());
            if lagging.len() > MAX_NAMED {
                names.push(format!("{} more", lagging.len() - MAX_NAMED));
            }
            self.warnings.push(format!(
                "these servers have not confirmed the policies for their new traffic, and get no requests on its ports until they do: {}; see `maille proxies`",
                names.join(", ")
            ));
        }
    }

    /// Records that the change has been written at `index`, and returns the warnings for its
    /// author.
    pub async fn finish(mut self, consensus: &dyn Consensus, index: u64) -> Vec<String> {
        if let Some(plan) = self.plan.take().filter(|plan| !plan.is_exact(index))
            && let Some(written) = state_at(consensus, index).await
        {
            let comparing = PLANNING.run(move || plan.unplanned_policies(written.mesh()));
            let unplanned = comparing.await.unwrap_or_default();
            self.warnings.extend(unplanned.iter().map(|policy| format!(
                "{policy} has new servers through this change and a concurrent one, so requests can get past it until all proxies have both; see `maille proxies`"
            )));
        }
        let written = self.handovers.into_iter().map(|handover| Handover {
            is_written: true,
            ..handover
        });
        for result in join_all(written.map(|it| commit(consensus, it))).await {
            if let Err(error) = result {
                warn!(failure = %error, "cannot finish a policy handover; it will end later");
            }
        }
        self.warnings
    }
}

/// Returns the local state once it has reached a mesh index, or `None` if this controller lags.
async fn state_at(consensus: &dyn Consensus, index: u64) -> Option<Arc<State>> {
    let mut states = consensus.state();
    let reached = states.wait_for(|state| state.mesh().index() >= index);
    let state = tokio::time::timeout(APPLY_TIMEOUT, reached)
        .await
        .ok()?
        .ok()?;
    Some(Arc::clone(&state))
}

/// Returns the proxies, once those of `nodes` have ACKed `index` or the timeout has expired.
async fn await_acks<'a>(
    proxies: impl Fn() -> BoxFuture<'a, Vec<Proxy>>,
    nodes: &BTreeSet<String>,
    index: u64,
) -> Vec<Proxy> {
    let deadline = Instant::now() + ACK_TIMEOUT;
    loop {
        let all = proxies().await;
        let awaited: Vec<_> = all.iter().filter(|it| nodes.contains(&it.node)).collect();
        if awaited.iter().all(|it| it.has_acked(index)) || Instant::now() >= deadline {
            if awaited.iter().any(|it| it.kind == ENVOY_AGENT) {
                tokio::time::sleep(ENVOY_DELAY).await;
            }
            return all;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Stores or removes a handover, and returns the mesh index.
pub async fn commit(consensus: &dyn Consensus, handover: Handover) -> Result<u64, ConsensusError> {
    let proposal = Proposal {
        author: "controller".to_owned(),
        client: String::new(),
        sequence: 0,
        time_millis: 0,
        command: Command::UpdateHandover(handover),
    };
    Ok(consensus.propose(proposal).await?.index)
}
