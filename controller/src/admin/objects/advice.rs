//! Collects the warnings about a change from the analysis pool. They never fail the change.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::documents::WritePlan;
use crate::admin::{Principal, permissions};
use crate::fleet::ClientsBackend;
use controller_capabilities::OVERLOAD_WARNING;
use controller_core::util::analysis::{self, AnalysisError};
use controller_model::{Mesh, State};
use controller_xds::Detachments;

/// How long the response to a write waits for each of its two analyses. Both fit in the
/// CLI's default timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// The recipient of the warnings about one change.
pub(super) struct Advice<'a> {
    pub(super) principal: &'a Principal,
    /// The warnings are the purpose of a dry run, so it waits for as long as its caller does.
    pub(super) is_dry_run: bool,
}

impl Advice<'_> {
    /// Returns the warnings of an apply. `after` computes the resulting state, on which they are
    /// evaluated, because the objects may refer to each other.
    pub(super) async fn for_apply(
        &self,
        plan: WritePlan,
        before: Arc<State>,
        after: impl FnOnce(&WritePlan) -> Arc<State> + Send + 'static,
        clients: Option<&dyn ClientsBackend>,
    ) -> Vec<String> {
        let mut warnings = plan.document_warnings(&before);
        let analyses = async {
            let first = self.run(move || {
                let after = after(&plan);
                let found = plan.mesh_warnings(&before, after.mesh());
                let detached = Detachments::of_write(before.mesh(), &plan.write);
                let find_gaps = plan.gap_candidates(after.mesh()).map(|neighbours| {
                    move |streams| {
                        let meshes = [before.mesh(), after.mesh()];
                        plan.enforcement_warnings(meshes, &neighbours, &streams)
                    }
                });
                (found, detached, find_gaps)
            });
            let (found, detached, find_gaps) = first.await?;
            warnings.extend(found);
            warnings.extend(self.describe(&detached).await);

            // Listing the proxies queries every controller, so it is done only if gaps can exist.
            if let Some((find_gaps, clients)) = find_gaps.zip(clients) {
                let streams = clients.limited_proxies().await;
                warnings.extend(self.run(move || find_gaps(streams)).await?);
                if clients.may_reject_proxies().await {
                    warnings.push(OVERLOAD_WARNING.to_owned());
                }
            }
            Ok::<_, AnalysisError>(())
        };
        if let Err(error) = analyses.await {
            warnings.push(error.warning());
        }
        warnings
    }

    /// Returns the warnings of a deletion.
    pub(super) async fn for_delete(&self, plan: WritePlan, before: Arc<State>) -> Vec<String> {
        let comparing = self.run(move || {
            let after = before.mesh().with_write(&plan.write);
            let dangling = plan.dangling_warnings([before.mesh(), &after]);
            (Detachments::find(before.mesh(), &after), dangling)
        });
        match comparing.await {
            Ok((detached, dangling)) => [self.describe(&detached).await, dangling].concat(),
            Err(error) => vec![error.warning()],
        }
    }

    /// Returns the warnings of the end of a rollout, which moves clients between two meshes.
    pub(super) async fn for_switch(&self, from: Mesh, to: Mesh) -> Vec<String> {
        match self.run(move || Detachments::find(&from, &to)).await {
            Ok(detached) => self.describe(&detached).await,
            Err(error) => vec![error.warning()],
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AnalysisError> {
        let running = analysis::run(work);
        if self.is_dry_run {
            running.await
        } else {
            analysis::until(Instant::now() + WRITE_TIMEOUT, running).await
        }
    }

    /// Names only the policies that the principal may view.
    async fn describe(&self, detached: &Detachments) -> Vec<String> {
        let mut visible = Vec::new();
        for policy in detached.policies() {
            let permission = permissions::view(policy.kind());
            let access = self.principal.require_on_object(policy, permission);
            if policy.kind().is_cluster_scoped() || access.await.is_ok() {
                visible.push(policy);
            }
        }
        detached.warnings(&visible)
    }
}

/// Returns a warning if a write repeats one whose response was lost, along with its warnings.
pub(super) fn repetition_warning(
    principal: &Principal,
    state: &State,
    (client, sequence): &(String, u64),
) -> Option<String> {
    principal.cached_response(state, client, *sequence)?;
    let mesh = state.mesh();
    let has_policies =
        !mesh.authorization_policies().is_empty() || mesh.attached_policies().next().is_some();
    has_policies.then(|| {
        "the first response to this write was lost, and with it any warning about a policy; check that the change leaves no request unprotected".to_owned()
    })
}
