//! Previews of changes, and staged rollouts that reach only some clients at first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use tonic::Status;
use xds_api::maille::v1 as api;
use xds_api::maille::v1::move_rollout_request::Step;

use super::advice::Advice;
use super::documents::{self, WritePlan};
use super::hypothesis::Hypothesis;
use super::{apply_to_copy, begin_handovers, budget};
use crate::admin::{Principal, permissions};
use crate::fleet::ClientsBackend;
use controller_core::consensus::{Consensus, accepted};
use controller_core::identity::KeySealer;
use controller_model::command::{MoveRollout, RolloutStep, StageObjects, WriteObjects};
use controller_model::rollout::bucket;
use controller_model::{ApplyResult, Command, Mesh, Name, Rollout, State};

/// The handler of the preview and rollout RPCs.
#[derive(Debug, Clone)]
pub(in crate::admin) struct RolloutHandler {
    consensus: Arc<dyn Consensus>,
    clients: Arc<dyn ClientsBackend>,
    sealer: KeySealer,
}

/// The sorted rollout buckets of the clients that a change affects.
struct AffectedClients(Vec<u32>);

impl AffectedClients {
    fn new(salt: u64, previews: &[api::Preview]) -> Self {
        let clients = previews.iter().flat_map(|preview| &preview.clients);
        let nodes: BTreeSet<&str> = clients.map(|client| client.node.as_str()).collect();
        let names = nodes.into_iter().filter_map(|node| node.split_once('/'));
        let mut buckets: Vec<u32> = names
            .map(|(namespace, name)| bucket(salt, &Name::new(namespace, name)))
            .collect();
        buckets.sort_unstable();
        Self(buckets)
    }

    /// Returns the last bucket that covers `share` percent of the clients, and at least one.
    /// Without clients, covers that share of all buckets.
    fn cutoff_bucket(&self, share: u32) -> u32 {
        let reached = (self.0.len() * share as usize).div_ceil(100);
        match self.0.get(reached.saturating_sub(1)) {
            Some(bucket) => *bucket,
            None => u32::MAX / 100 * share,
        }
    }

    fn stage(&self, through: u32) -> api::Stage {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let reached = self.0.iter().filter(|bucket| **bucket <= through).count();
        api::Stage {
            concerned: count(self.0.len()),
            reached: count(reached),
        }
    }
}

impl RolloutHandler {
    pub(in crate::admin) fn new(
        consensus: Arc<dyn Consensus>,
        clients: Arc<dyn ClientsBackend>,
        sealer: KeySealer,
    ) -> Self {
        Self {
            consensus,
            clients,
            sealer,
        }
    }

    /// Plans an apply that the principal may perform.
    async fn plan(
        &self,
        principal: &Principal,
        documents: Vec<api::Document>,
        namespace: String,
    ) -> Result<WritePlan, Status> {
        let mut plan = budget::plan_puts(documents, namespace).await?;
        plan.complete(principal, &*self.consensus, Some(&self.sealer))
            .await?;
        plan.authorize(principal).await?;
        let state = self.consensus.state().borrow().clone();
        plan.authorize_effects(principal, &state).await?;
        plan.reject_omissions(&*self.consensus).await?;
        plan.reject_finalization(&*self.consensus, &state).await?;
        plan.require_check_paths(state.mesh())?;
        Ok(plan)
    }

    /// Reports what an apply would do and which clients it would affect. Writes nothing. Also
    /// returns the mesh before and after it.
    pub(in crate::admin) async fn preview(
        &self,
        principal: &Principal,
        request: &api::PreviewRequest,
    ) -> Result<(api::PreviewResponse, [Mesh; 2]), Status> {
        let (files, namespace) = (request.documents.clone(), request.namespace.clone());
        let plan = self.plan(principal, files, namespace).await?;
        let viewer = principal.scoped_to(permissions::VIEW_PROXIES).await?;
        let state = self.consensus.read().await?;
        let (mut after, plan) = Hypothesis::evaluate(plan, &state, principal).await?;
        let index = state.mesh().index();
        let preview = self.clients.preview(after.command, index).await?;
        let meshes = [state.mesh().clone(), after.state.mesh().clone()];
        let advice = Advice {
            principal,
            is_dry_run: true,
            clients: Some(&*self.clients),
        };
        let written = after.state.mesh().clone();
        after.warnings.extend(plan.key_warnings(&written));
        let warnings = advice.for_result(plan, &state, |_| written);
        after.warnings.extend(warnings.await);
        let response = api::PreviewResponse {
            state: Some(api::ReadState {
                index,
                incarnation: state.mesh().incarnation(),
                ..Default::default()
            }),
            results: after.results,
            warnings: after.warnings,
            preview: Some(redact(&viewer, preview)),
            traffic: None,
        };
        Ok((response, meshes))
    }

    /// Starts a rollout.
    pub(in crate::admin) async fn stage(
        &self,
        principal: &Principal,
        request: api::StageRequest,
    ) -> Result<api::StageResponse, Status> {
        check_share(request.share)?;
        let (files, namespace) = (request.documents, request.namespace);
        let plan = self.plan(principal, files, namespace).await?;
        let write = plan.write.clone();
        let salt = salt(&request.client, request.sequence);
        let stage = |write: WriteObjects, through: u32, share: u32| {
            Command::StageObjects(StageObjects {
                write,
                salt,
                max_bucket: through,
                percent: share,
            })
        };
        let state = self.consensus.read().await?;
        let advice = Advice {
            principal,
            is_dry_run: false,
            clients: Some(&*self.clients),
        };
        let advise = |mut plan: WritePlan| {
            plan.warnings.extend(plan.key_warnings(state.mesh()));
            advice.for_write(plan, Arc::clone(&state))
        };
        if let Some(applied) = principal.cached_response(&state, &request.client, request.sequence)
        {
            let applied = plan.accepted(applied)?;
            return Ok(stage_response(&applied, advise(plan).await));
        }
        let full_rollout = stage(write.clone(), u32::MAX, request.share);
        plan.accepted(apply_to_copy(&state, principal, full_rollout.clone()).await?)?;
        let index = state.mesh().index();
        let preview = self.clients.preview(full_rollout, index).await?;
        let affected = AffectedClients::new(salt, &[preview]);
        let through = affected.cutoff_bucket(request.share);
        let command = stage(write, through, request.share);
        let handovers = begin_handovers(&*self.consensus, &*self.clients, &command).await?;
        let proposal = principal.proposal((request.client, request.sequence), command);
        let applied = self.consensus.propose(proposal).await?;
        let mut warnings = handovers.finish(&*self.consensus, applied.index).await;
        let applied = plan.accepted(applied)?;
        warnings.extend(advise(plan).await);
        Ok(api::StageResponse {
            stage: Some(affected.stage(through)),
            ..stage_response(&applied, warnings)
        })
    }

    /// Widens, finishes or aborts a rollout.
    pub(in crate::admin) async fn advance(
        &self,
        principal: &Principal,
        request: api::MoveRolloutRequest,
    ) -> Result<api::MoveRolloutResponse, Status> {
        let state = self.consensus.read().await?;
        if let Some(applied) = principal.cached_response(&state, &request.client, request.sequence)
        {
            let applied = accepted(applied)?;
            return Ok(api::MoveRolloutResponse {
                index: applied.index,
                id: request.id,
                results: documents::results(&applied),
                ..Default::default()
            });
        }
        let in_progress = state.mesh().rollout();
        let id = match (request.id, in_progress) {
            (0, None) => return Err(Status::not_found("no rollout is in progress")),
            (id, None) => {
                let text = format!("rollout {id} is not in progress");
                return Err(Status::not_found(text));
            }
            (0, Some(rollout)) => rollout.id(),
            (id, _) => id,
        };
        if let Some(rollout) = in_progress {
            for key in rollout.keys() {
                for permission in permissions::put(key.kind()) {
                    principal.require_on_object(key, permission).await?;
                }
            }
        }
        let mut command = MoveRollout {
            id,
            ..Default::default()
        };
        let (mut stage, step) = (None, request.step());
        match step {
            Step::Unspecified => {
                return Err(Status::invalid_argument(
                    "the rollout step is missing; specify widen, finish or abort",
                ));
            }
            Step::Finish => command.set_step(RolloutStep::Finish),
            Step::Abort => command.set_step(RolloutStep::Abort),
            Step::Widen => {
                check_share(request.share)?;
                let affected = self.affected_clients(&state, id).await?;
                let reached = in_progress.map_or(0, |rollout| rollout.max_bucket());
                command.set_step(RolloutStep::Widen);
                command.percent = request.share;
                command.max_bucket = affected.cutoff_bucket(request.share).max(reached);
                stage = Some(affected.stage(command.max_bucket));
            }
        }
        let idempotency_key = (request.client, request.sequence);
        let proposal = principal.proposal(idempotency_key, Command::MoveRollout(command));
        let applied = accepted(self.consensus.propose(proposal).await?)?;
        let advice = Advice {
            principal,
            is_dry_run: false,
            clients: Some(&*self.clients),
        };
        let warnings = match (step, in_progress.map(Rollout::mesh)) {
            (Step::Finish, Some(staged)) => {
                advice
                    .for_switch(state.mesh().clone(), staged.clone())
                    .await
            }
            (Step::Abort, Some(staged)) => {
                advice
                    .for_switch(staged.clone(), state.mesh().clone())
                    .await
            }
            _ => Vec::new(),
        };
        Ok(api::MoveRolloutResponse {
            index: applied.index,
            id,
            results: documents::results(&applied),
            stage,
            warnings,
        })
    }

    /// Returns the clients that widening would reach, plus those that an abort would revert.
    async fn affected_clients(&self, state: &State, id: u64) -> Result<AffectedClients, Status> {
        let salt = state.mesh().rollout().map_or(0, |rollout| rollout.salt());
        let mut previews = Vec::new();
        for (step, through) in [(RolloutStep::Widen, u32::MAX), (RolloutStep::Abort, 0)] {
            let command = Command::MoveRollout(MoveRollout {
                id,
                step: step as i32,
                max_bucket: through,
                percent: 0,
            });
            let index = state.mesh().index();
            previews.push(self.clients.preview(command, index).await?);
        }
        Ok(AffectedClients::new(salt, &previews))
    }
}

/// Removes the clients that the principal may not view, and the resources sent only to them.
fn redact(principal: &Principal, mut preview: api::Preview) -> api::Preview {
    let total = preview.clients.len();
    preview
        .clients
        .retain(|client| principal.can_view_node(&client.node));
    let hidden = total - preview.clients.len();
    if hidden == 0 {
        return preview;
    }
    preview.hidden_clients = u32::try_from(hidden).unwrap_or(u32::MAX);
    let visible = preview.clients.iter().flat_map(|client| &client.resources);
    let visible: BTreeSet<u32> = visible.copied().collect();
    let resources = preview.resources.into_iter().zip(0_u32..);
    let kept = resources.filter(|(_, index)| visible.contains(index));
    preview.resources = kept.map(|(resource, _)| resource).collect();
    // The remaining resources keep their order.
    let new_indices: BTreeMap<u32, u32> = visible.into_iter().zip(0..).collect();
    for client in &mut preview.clients {
        for resource in &mut client.resources {
            *resource = new_indices[resource];
        }
    }
    preview
}

/// Describes the rollout in progress, if any.
pub(in crate::admin) fn describe(state: &State) -> Option<api::Rollout> {
    let rollout = state.mesh().rollout()?;
    Some(api::Rollout {
        id: rollout.id(),
        share: rollout.percent(),
        author: rollout.author().to_owned(),
        objects: rollout.keys().map(ToString::to_string).collect(),
    })
}

/// Builds the response for a started rollout, without the client counts.
fn stage_response(applied: &ApplyResult, warnings: Vec<String>) -> api::StageResponse {
    let is_new = applied.objects.iter().any(|object| object.outcome != 0);
    api::StageResponse {
        index: applied.index,
        id: if is_new { applied.index } else { 0 },
        results: documents::results(applied),
        warnings,
        stage: None,
    }
}

fn check_share(share: u32) -> Result<(), Status> {
    if (1..100).contains(&share) {
        return Ok(());
    }
    let text = format!(
        "a stage must cover 1 to 99 percent of the clients, not {share}; to reach all clients, finish the rollout"
    );
    Err(Status::invalid_argument(text))
}

/// Derives the salt from the idempotency key, so that a retry selects the same clients.
fn salt(client: &str, sequence: u64) -> u64 {
    let hash = digest(&SHA256, format!("{client} {sequence}").as_bytes());
    let first = hash.as_ref().first_chunk();
    first.map_or(0, |first| u64::from_be_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_model::testing::{TestLog, service};

    #[test]
    fn a_stage_reaches_its_share_and_at_least_one() {
        let affected = AffectedClients((1..=20).map(|bucket| bucket * 1000).collect());
        let check = |share, reached| {
            let through = affected.cutoff_bucket(share);
            assert_eq!(affected.stage(through).reached, reached, "{share} %");
        };
        check(1, 1);
        check(10, 2);
        check(11, 3);
        check(50, 10);
        check(99, 20);
        assert_eq!(
            AffectedClients(Vec::new()).cutoff_bucket(50),
            u32::MAX / 100 * 50
        );
    }

    #[test]
    fn warnings_cover_objects_that_are_not_yet_written() {
        let policy = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, rules: [{}]}\n";
        let document = api::Document {
            file: "mesh.yaml".to_owned(),
            text: service("web") + policy,
        };
        let plan = documents::plan_puts(&[document], "").expect("the documents are valid");
        let state = TestLog::new().state;
        let after = state.mesh().with_write(&plan.write);
        let written = Vec::from_iter(plan.written().map(|it| it.object.clone()));
        let text = &controller_review::review(state.mesh(), &after, &written).findings[0].text;
        assert!(text.contains("selects no workloads"), "{text}");
    }

    #[test]
    fn preview_shows_only_clients_in_the_callers_namespaces() {
        let client = |node: &str, resources: &[u32]| api::PreviewedClient {
            node: node.to_owned(),
            resources: resources.to_vec(),
            ..Default::default()
        };
        let resource = |name: &str| api::PreviewedResource {
            name: name.to_owned(),
            ..Default::default()
        };
        let full = api::Preview {
            clients: vec![client("bank/a", &[0, 1]), client("shop/b", &[1, 2])],
            resources: ["bank's", "both", "shop's"].map(resource).to_vec(),
            ..Default::default()
        };
        let redacted = redact(&Principal::editor_of("shop"), full.clone());
        let expected = api::Preview {
            clients: vec![client("shop/b", &[0, 1])],
            resources: ["both", "shop's"].map(resource).to_vec(),
            hidden_clients: 1,
            ..Default::default()
        };
        assert_eq!(redacted, expected);
        assert_eq!(redact(&Principal::named("root"), full.clone()), full);
    }
}
