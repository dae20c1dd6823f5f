//! Collects the warnings about a change from the analysis pool. They never fail the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::documents::WritePlan;
use crate::admin::{Principal, permissions};
use crate::fleet::ClientsBackend;
use controller_capabilities::OVERLOAD_WARNING;
use controller_core::util::analysis::{self, AnalysisError};
use controller_model::{Mesh, State};
use controller_review::{Finding, HIDDEN_POLICY_WARNING, review};

/// How long the response to a write waits for each of its two analyses. Both fit in the
/// CLI's default timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// The recipient of the warnings about one change.
pub(super) struct Advice<'a> {
    pub(super) principal: &'a Principal,
    /// The warnings are the purpose of a dry run, so it waits for as long as its caller does.
    pub(super) is_dry_run: bool,
    pub(super) clients: Option<&'a dyn ClientsBackend>,
}

impl Advice<'_> {
    /// Returns the warnings of an apply or a deletion. It is reviewed by itself, without the
    /// changes that other users make at the same time.
    pub(super) async fn for_write(&self, plan: WritePlan, before: Arc<State>) -> Vec<String> {
        let state = Arc::clone(&before);
        let after = move |plan: &WritePlan| {
            let finalized = state
                .is_finalized_by(&plan.command())
                .then(|| state.finalized());
            finalized
                .as_ref()
                .unwrap_or(&state)
                .mesh()
                .with_write(&plan.write)
        };
        self.for_result(plan, &before, after).await
    }

    /// Like [`Self::for_write`], for a plan whose resulting mesh `after` computes.
    pub(super) async fn for_result(
        &self,
        plan: WritePlan,
        before: &State,
        after: impl FnOnce(&WritePlan) -> Mesh + Send + 'static,
    ) -> Vec<String> {
        let warnings = plan.document_warnings(before);
        self.add_review(warnings, plan, before.mesh().clone(), after)
            .await
    }

    /// Returns the warnings of the end of a rollout, which moves clients between two meshes.
    pub(super) async fn for_switch(&self, from: Mesh, to: Mesh) -> Vec<String> {
        self.add_review(Vec::new(), WritePlan::default(), from, |_| to)
            .await
    }

    async fn add_review(
        &self,
        mut warnings: Vec<String>,
        plan: WritePlan,
        before: Mesh,
        after: impl FnOnce(&WritePlan) -> Mesh + Send + 'static,
    ) -> Vec<String> {
        let analyses = async {
            let reviewing = self.run(move || {
                let written = Vec::from_iter(plan.written().map(|parsed| parsed.object.clone()));
                (review(&before, &after(&plan), &written), plan)
            });
            let (found, plan) = reviewing.await?;
            warnings.extend(self.describe(&plan, found.findings).await);

            if let Some((gaps, clients)) = found.gaps.zip(self.clients) {
                let listed = match gaps.workloads() {
                    Some(workloads) => clients.limited_proxies_of(workloads).await,
                    None => clients.limited_proxies().await,
                };
                if !listed.proxies.is_empty() {
                    let findings = self.run(move || gaps.finish(&listed.proxies)).await?;
                    warnings.extend(self.describe(&plan, findings).await);
                }
                warnings.extend(listed.silent_controllers.iter().map(|controller| {
                    format!("controller {controller} did not respond, so it is unknown whether its proxies can enforce the policies; run `maille check` when it is back")
                }));
                if clients.may_reject_proxies().await {
                    warnings.push(OVERLOAD_WARNING.to_owned());
                }
            }
            Ok::<_, AnalysisError>(())
        };
        if let Err(error) = analyses.await {
            warnings.push(error.warning());
        }
        let mut seen = BTreeSet::new();
        warnings.retain(|warning| seen.insert(warning.clone()));
        warnings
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

    /// Adds the source positions, and names only the policies that the principal may view.
    async fn describe(&self, plan: &WritePlan, findings: Vec<Finding>) -> Vec<String> {
        let written = BTreeMap::from_iter(plan.written().map(|parsed| (&parsed.key, parsed)));
        let mut warnings = Vec::new();
        for finding in findings {
            let permission = permissions::view(finding.object.kind());
            let is_visible = !finding.needs_permission()
                || self
                    .principal
                    .require_on_object(&finding.object, permission)
                    .await
                    .is_ok();
            warnings.push(match finding.field.zip(written.get(&finding.object)) {
                _ if !is_visible => HIDDEN_POLICY_WARNING.to_owned(),
                Some((field, parsed)) => parsed.problem(&field, finding.text).to_string(),
                None => finding.text,
            });
        }
        warnings
    }
}

/// Returns a warning if a write repeats one whose response was lost, along with its warnings.
pub(super) fn repetition_warning(
    principal: &Principal,
    state: &State,
    (client, sequence): &(String, u64),
) -> Option<String> {
    principal.cached_response(state, client, *sequence)?;
    state.mesh().has_protections().then(|| {
        "the first response to this write was lost, and with it any warning about a policy; check that the change leaves no request unprotected".to_owned()
    })
}
