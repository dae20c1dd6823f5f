//! The state that a write would lead to, whether `maille apply` or kubectl would make it.

use std::sync::Arc;

use jiff::Timestamp;
use tonic::Status;
use xds_api::maille::v1::{self as api, object_result::Outcome};

use super::documents::{self, WritePlan};
use crate::admin::Principal;
use controller_core::util::analysis;
use controller_model::{Command, Kind, State};

/// A write that has been applied to a discarded copy of the state.
#[derive(Debug)]
pub(in crate::admin) struct Hypothesis {
    pub(in crate::admin) command: Command,
    pub(in crate::admin) state: State,
    pub(in crate::admin) results: Vec<api::ObjectResult>,
    pub(in crate::admin) warnings: Vec<String>,
}

impl Hypothesis {
    /// Evaluates a plan in the analysis pool, and returns the plan too. Fails if the write would be
    /// rejected.
    pub(in crate::admin) async fn evaluate(
        plan: WritePlan,
        before: &Arc<State>,
        principal: &Principal,
    ) -> Result<(Self, WritePlan), Status> {
        let (before, principal) = (Arc::clone(before), principal.clone());
        analysis::run(move || Ok((Self::new(&plan, &before, &principal)?, plan))).await?
    }

    fn new(plan: &WritePlan, before: &State, principal: &Principal) -> Result<Self, Status> {
        let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        let Some(batch) = controller_k8s::predict_batch(&plan.write, before, &now) else {
            let (state, applied) = before.dry_run(principal.as_str(), plan.command());
            return Ok(Self {
                command: plan.command(),
                state,
                results: documents::results(&plan.accepted(applied)?),
                warnings: Vec::new(),
            });
        };
        let results = batch.objects.iter().map(|object| {
            let outcome = match before.mesh().stored(&object.key) {
                None => Outcome::Created,
                Some(stored) if **stored.json == *object.json => Outcome::Unchanged,
                Some(_) => Outcome::Configured,
            };
            api::ObjectResult {
                kind: object.key.kind().name().to_owned(),
                namespace: object.key.name.namespace.clone(),
                name: object.key.name.name.clone(),
                outcome: outcome.into(),
            }
        });
        let results = results.collect();
        let mut warnings =
            vec!["Kubernetes manages these objects; apply them with kubectl".to_owned()];
        if batch
            .objects
            .iter()
            .any(|it| it.key.kind() == Kind::ReferenceGrant)
        {
            warnings.push(
                "a ReferenceGrant is applied to a Service's routes only if the input has them too"
                    .to_owned(),
            );
        }
        let command = Command::Observe(batch);
        let (state, applied) = before.dry_run(principal.as_str(), command.clone());
        if applied.skipped > 0 {
            return Err(Status::failed_precondition(format!(
                "the mesh would ignore {} of these objects; `kubectl apply --dry-run=server` says why",
                applied.skipped
            )));
        }
        Ok(Self {
            command,
            state,
            results,
            warnings,
        })
    }
}
