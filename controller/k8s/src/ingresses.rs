//! Serves `Ingress` objects. The leader translates them into routes and policies, which exist only
//! in the mesh's state.
//!
//! `plan` (pure) decides on each Ingress, `changes` (pure) diffs the result against the committed
//! state, `problems` (pure) finds what keeps a served Ingress from working, and `report` writes the
//! addresses and the events. `review` warns about an Ingress while it is applied.

mod changes;
mod host_routes;
mod neighbours;
mod plan;
mod polled;
mod problems;
mod report;
mod review;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::runtime::watcher::Config;
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch;
use tracing::warn;

use super::client::cache::{CachedObjects, reflect};
use super::gateways::deployed::DeployedGateways;
use super::gateways::same_gateways;
pub(super) use changes::is_generated;
use controller_core::util::telemetry::error_chain;
use controller_model::{ApplyResult, ObjectKey, Observe, State};
use plan::{Plan, Planner};
use polled::PolledObjects;
use report::IngressReport;
pub use review::IngressReviewer;

/// Delay before a round, to coalesce changes. It also limits the share of time that rounds take.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Delay after a batch that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The Ingress controller of one term.
pub(super) struct IngressSync {
    pub(super) client: Client,
    /// If false, it only deletes the objects that were generated earlier.
    pub(super) is_enabled: bool,
    pub(super) states: watch::Receiver<Arc<State>>,
    pub(super) deployed: watch::Receiver<Option<DeployedGateways>>,
}

type Watched<K> = watch::Receiver<CachedObjects<K>>;

impl IngressSync {
    /// Runs until the future is dropped. `commit` proposes a batch.
    pub(super) async fn run<F>(mut self, commit: impl Fn(Observe) -> F)
    where
        F: Future<Output = Result<ApplyResult, String>>,
    {
        if !self.is_enabled {
            while !self.commit_plan(&Plan::default(), &commit).await {}
            return std::future::pending().await;
        }
        let (ingress_sender, ingresses) = watch::channel(CachedObjects::new());
        let (class_sender, classes) = watch::channel(CachedObjects::new());
        let (report_sender, reports) = watch::channel(Vec::new());
        let (client, deployed) = (self.client.clone(), self.deployed.clone());
        let class_key = |it: &IngressClass| Some(it.name_any());
        tokio::select! {
            () = reflect(Api::all(client.clone()), Config::default(), ingress_key, ingress_sender) => {}
            () = reflect(Api::all(client.clone()), Config::default(), class_key, class_sender) => {}
            () = report::run(&client, reports, deployed) => {}
            _ = self.reconcile(ingresses, classes, report_sender, &commit) => {}
        }
    }

    /// Returns only at shutdown.
    async fn reconcile<F>(
        &mut self,
        mut ingresses: Watched<Ingress>,
        mut classes: Watched<IngressClass>,
        reports: watch::Sender<Vec<IngressReport>>,
        commit: &impl Fn(Observe) -> F,
    ) -> Option<()>
    where
        F: Future<Output = Result<ApplyResult, String>>,
    {
        // Until both lists are complete, the objects of the previous leader stay.
        ingresses.changed().await.ok()?;
        classes.changed().await.ok()?;
        let (mut planner, mut fetched) = (Planner::default(), PolledObjects::new());
        loop {
            tokio::time::sleep(DEBOUNCE).await;
            let state = self.states.borrow_and_update().clone();
            let listed = (
                ingresses.borrow_and_update().clone(),
                classes.borrow_and_update().clone(),
                fetched.clone(),
            );
            let basis = Arc::clone(&state);
            let deployed = self.deployed.borrow_and_update().clone();
            planner.deployed = deployed.unwrap_or_default();
            // The cost depends on users' objects, and this task also runs the Kubernetes watches.
            let task = tokio::task::spawn_blocking(move || {
                let plan = planner.plan(&listed.0, &listed.1, &listed.2, &basis);
                let reports = problems::reports(&plan, basis.mesh());
                (planner, plan, reports)
            });
            let (plan, current);
            (planner, plan, current) = task.await.ok()?;
            if self.refresh(&mut fetched, &plan.polled).await {
                continue;
            }
            if !changes::batches(&plan, &state).is_empty() {
                // The next round reports on the state that includes the changes.
                self.commit_plan(&plan, commit).await;
                continue;
            }
            reports.send_replace(current);
            let is_idle = plan.ingresses.is_empty();
            let is_changed = |next: &Arc<State>| !is_idle && affects_ingresses(&state, next);
            tokio::select! {
                changed = ingresses.changed() => changed.ok()?,
                changed = classes.changed() => changed.ok()?,
                Ok(()) = self.deployed.changed(), if !is_idle => {}
                () = tokio::time::sleep(polled::POLL_INTERVAL), if !fetched.is_empty() => {}
                is_open = async { self.states.wait_for(is_changed).await.is_ok() } => is_open.then_some(())?,
            }
        }
    }

    /// Fetches the wanted objects. Returns whether a plan that has used `known` is outdated.
    async fn refresh(&self, known: &mut PolledObjects, wanted: &BTreeSet<ObjectKey>) -> bool {
        match polled::fetch(&self.client, wanted).await {
            Ok(fetched) => std::mem::replace(known, fetched) != *known,
            Err(error) => {
                warn!(
                    error = error_chain(&error),
                    "cannot read a ConfigMap or a Service of an Ingress; retrying"
                );
                tokio::time::sleep(RETRY_INTERVAL).await;
                wanted.iter().any(|name| !known.contains_key(name))
            }
        }
    }

    /// Commits the differences between a plan and the state. Returns whether that has succeeded.
    async fn commit_plan<F>(&mut self, plan: &Plan, commit: &impl Fn(Observe) -> F) -> bool
    where
        F: Future<Output = Result<ApplyResult, String>>,
    {
        let state = self.states.borrow().clone();
        for batch in changes::batches(plan, &state) {
            let failure = match commit(batch).await {
                Ok(applied) if applied.skipped == 0 => {
                    let is_applied = |state: &Arc<State>| state.mesh().index() >= applied.index;
                    self.states.wait_for(is_applied).await.map(drop).ok();
                    continue;
                }
                Ok(applied) => format!("{} objects were skipped", applied.skipped),
                Err(error) => error,
            };
            warn!(%failure, "cannot commit the routes of Ingresses; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
            return false;
        }
        true
    }
}

fn ingress_key(ingress: &Ingress) -> Option<String> {
    Some(format!("{}/{}", ingress.namespace()?, ingress.name_any()))
}

/// Whether a change may affect a plan or a report. Changes of pods do not.
fn affects_ingresses(before: &State, after: &State) -> bool {
    let (one, other) = (before.mesh(), after.mesh());
    !(before.observed().ptr_eq(after.observed())
        && one.level() == other.level()
        && one.traffic_policies().ptr_eq(other.traffic_policies())
        && one.settings() == other.settings()
        && one.http_routes().ptr_eq(other.http_routes())
        && same_gateways(one, other))
}
