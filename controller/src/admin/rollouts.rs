//! What a change would do before it is written, and a change that goes to a part of the clients first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use tonic::Status;
use xds_api::maille::v1 as api;
use xds_api::maille::v1::move_rollout_request::Step;

use super::documents::{self, Plan};
use super::{Author, Clients, permissions};
use crate::consensus::{Agreement, refusal_status};
use crate::model::command::{MoveRollout, RolloutStep, StageObjects, WriteObjects};
use crate::model::rollout::place;
use crate::model::{Applied, Command, Name, State};

/// Answers what concerns changes that are not everybody's yet.
#[derive(Debug, Clone)]
pub(super) struct Rollouts {
    agreement: Arc<dyn Agreement>,
    clients: Arc<dyn Clients>,
}

/// The clients that a change concerns, in the order in which it reaches them.
struct Concerned(Vec<u32>);

impl Concerned {
    fn of(salt: u64, previews: &[api::Preview]) -> Self {
        let clients = previews.iter().flat_map(|preview| &preview.clients);
        let nodes: BTreeSet<&str> = clients.map(|client| client.node.as_str()).collect();
        let names = nodes.into_iter().filter_map(|node| node.split_once('/'));
        let mut places: Vec<u32> = names
            .map(|(namespace, name)| place(salt, &Name::new(namespace, name)))
            .collect();
        places.sort_unstable();
        Self(places)
    }

    /// The last place of a share of them, at least one; where it concerns nobody, of all places.
    fn through(&self, share: u32) -> u32 {
        let reached = (self.0.len() * share as usize).div_ceil(100);
        match self.0.get(reached.saturating_sub(1)) {
            Some(place) => *place,
            None => u32::MAX / 100 * share,
        }
    }

    fn stage(&self, through: u32) -> api::Stage {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let reached = self.0.iter().filter(|place| **place <= through).count();
        api::Stage {
            concerned: count(self.0.len()),
            reached: count(reached),
        }
    }
}

impl Rollouts {
    pub(super) fn new(agreement: Arc<dyn Agreement>, clients: Arc<dyn Clients>) -> Self {
        Self { agreement, clients }
    }

    /// What an apply would do, with whom. Nothing is written.
    pub(super) async fn preview(
        &self,
        author: &Author,
        request: &api::PreviewRequest,
    ) -> Result<api::PreviewResponse, Status> {
        let plan =
            super::budget::puts(request.documents.clone(), request.namespace.clone()).await?;
        plan.check(author).await?;
        let viewer = author.seeing(permissions::SEE_PROXIES).await?;
        let state = self.agreement.read().await?;
        let applied = plan.try_on(&state, author.as_str()).accepted();
        let applied = applied.map_err(|refusal| plan.status(&refusal))?;
        let index = state.mesh().index();
        let preview = self.clients.preview(plan.command(), index).await?;
        Ok(api::PreviewResponse {
            state: Some(api::ReadState {
                index,
                incarnation: state.mesh().incarnation(),
                ..Default::default()
            }),
            results: documents::results(&applied),
            warnings: warnings(&plan, &state),
            preview: Some(shown(&viewer, preview)),
        })
    }

    /// Begins a rollout.
    pub(super) async fn stage(
        &self,
        author: &Author,
        request: api::StageRequest,
    ) -> Result<api::StageResponse, Status> {
        check_share(request.share)?;
        let plan = super::budget::puts(request.documents, request.namespace).await?;
        plan.check(author).await?;
        let write = plan.write.clone();
        let salt = salt(&request.client, request.sequence);
        let stage = |write: WriteObjects, through: u32, share: u32| {
            Command::StageObjects(StageObjects {
                write,
                salt,
                through,
                share,
            })
        };
        let state = self.agreement.read().await?;
        if let Some(applied) = author.answered(&state, &request.client, request.sequence) {
            return begun_before(&plan, &state, applied.clone());
        }
        let everybody = stage(write.clone(), u32::MAX, request.share);
        let (_, tried) = state.tried(author.as_str(), everybody.clone());
        tried.accepted().map_err(|refusal| plan.status(&refusal))?;
        let preview = self
            .clients
            .preview(everybody, state.mesh().index())
            .await?;
        let concerned = Concerned::of(salt, &[preview]);
        let through = concerned.through(request.share);
        let command = stage(write, through, request.share);
        let proposal = author.proposal((request.client, request.sequence), command);
        let applied = self.agreement.propose(proposal).await?.accepted();
        let applied = applied.map_err(|refusal| plan.status(&refusal))?;
        Ok(api::StageResponse {
            stage: Some(concerned.stage(through)),
            ..begun(&plan, &state, &applied)
        })
    }

    /// Moves a rollout on.
    pub(super) async fn advance(
        &self,
        author: &Author,
        request: api::MoveRolloutRequest,
    ) -> Result<api::MoveRolloutResponse, Status> {
        let state = self.agreement.read().await?;
        if let Some(applied) = author.answered(&state, &request.client, request.sequence) {
            let applied = applied.clone().accepted();
            let applied = applied.map_err(|refusal| refusal_status(&refusal))?;
            return Ok(api::MoveRolloutResponse {
                index: applied.index,
                id: request.id,
                results: documents::results(&applied),
                stage: None,
            });
        }
        let under_way = state.mesh().rollout();
        let id = match (request.id, under_way) {
            (0, None) => return Err(Status::not_found("no rollout is in progress")),
            (id, None) => {
                let text = format!("rollout {id} is not in progress");
                return Err(Status::not_found(text));
            }
            (0, Some(rollout)) => rollout.id(),
            (id, _) => id,
        };
        if let Some(rollout) = under_way {
            for key in rollout.keys() {
                for right in permissions::put(key.kind()) {
                    author.must_with(key, right).await?;
                }
            }
        }
        let mut command = MoveRollout {
            id,
            ..Default::default()
        };
        let mut stage = None;
        match request.step() {
            Step::Unspecified => {
                return Err(Status::invalid_argument(
                    "the rollout step is missing; specify widen, finish or abort",
                ));
            }
            Step::Finish => command.set_step(RolloutStep::Finish),
            Step::Abort => command.set_step(RolloutStep::Abort),
            Step::Widen => {
                check_share(request.share)?;
                let concerned = self.concerned(&state, id).await?;
                let reached = under_way.map_or(0, |rollout| rollout.through());
                command.set_step(RolloutStep::Widen);
                command.share = request.share;
                command.through = concerned.through(request.share).max(reached);
                stage = Some(concerned.stage(command.through));
            }
        }
        let write = (request.client, request.sequence);
        let proposal = author.proposal(write, Command::MoveRollout(command));
        let applied = self.agreement.propose(proposal).await?.accepted();
        let applied = applied.map_err(|refusal| refusal_status(&refusal))?;
        Ok(api::MoveRolloutResponse {
            index: applied.index,
            id,
            results: documents::results(&applied),
            stage,
        })
    }

    /// Whom a rollout concerns: those that it would reach yet, and those that would go back were it aborted.
    async fn concerned(&self, state: &State, id: u64) -> Result<Concerned, Status> {
        let salt = state.mesh().rollout().map_or(0, |rollout| rollout.salt());
        let mut previews = Vec::new();
        for (step, through) in [(RolloutStep::Widen, u32::MAX), (RolloutStep::Abort, 0)] {
            let command = Command::MoveRollout(MoveRollout {
                id,
                step: step as i32,
                through,
                share: 0,
            });
            let index = state.mesh().index();
            previews.push(self.clients.preview(command, index).await?);
        }
        Ok(Concerned::of(salt, &previews))
    }
}

/// What the author may see of a preview: some clients, and what is sent to them.
fn shown(author: &Author, mut preview: api::Preview) -> api::Preview {
    let all = preview.clients.len();
    preview
        .clients
        .retain(|client| author.sees_node(&client.node));
    let hidden = all - preview.clients.len();
    if hidden == 0 {
        return preview;
    }
    preview.hidden_clients = u32::try_from(hidden).unwrap_or(u32::MAX);
    let told = preview.clients.iter().flat_map(|client| &client.resources);
    let told: BTreeSet<u32> = told.copied().collect();
    let mut place = 0..;
    preview.resources.retain(|_| {
        let resource = place.next();
        resource.is_some_and(|resource| told.contains(&resource))
    });
    // They keep their order.
    let places: BTreeMap<u32, u32> = told.into_iter().zip(0..).collect();
    for client in &mut preview.clients {
        for resource in &mut client.resources {
            *resource = places[resource];
        }
    }
    preview
}

/// A rollout, for people.
pub(super) fn describe(state: &State) -> Option<api::Rollout> {
    let rollout = state.mesh().rollout()?;
    Some(api::Rollout {
        id: rollout.id(),
        share: rollout.share(),
        author: rollout.author().to_owned(),
        objects: rollout.keys().map(ToString::to_string).collect(),
    })
}

/// What is told of a beginning, but for how many it has reached.
fn begun(plan: &Plan, state: &State, applied: &Applied) -> api::StageResponse {
    let is_new = applied.objects.iter().any(|one| one.outcome != 0);
    api::StageResponse {
        index: applied.index,
        id: if is_new { applied.index } else { 0 },
        results: documents::results(applied),
        warnings: warnings(plan, state),
        stage: None,
    }
}

/// The same to a caller that asks again because it has not heard the answer.
fn begun_before(
    plan: &Plan,
    state: &State,
    applied: Applied,
) -> Result<api::StageResponse, Status> {
    let applied = applied
        .accepted()
        .map_err(|refusal| plan.status(&refusal))?;
    Ok(begun(plan, state, &applied))
}

fn warnings(plan: &Plan, state: &State) -> Vec<String> {
    // As if it were written: its objects may be about each other.
    let (written, _) = state.tried("", plan.command());
    let mut warnings = plan.warnings.clone();
    warnings.extend(plan.differences(written.mesh()));
    warnings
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

/// The same for the same write, so that asking twice is asking once.
fn salt(client: &str, sequence: u64) -> u64 {
    let hash = digest(&SHA256, format!("{client} {sequence}").as_bytes());
    let first = hash.as_ref().first_chunk();
    first.map_or(0, |first| u64::from_be_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::tests::{Log, service};

    #[test]
    fn a_stage_reaches_its_share_and_at_least_one() {
        let concerned = Concerned((1..=20).map(|place| place * 1000).collect());
        let check = |share, reached| {
            let through = concerned.through(share);
            assert_eq!(concerned.stage(through).reached, reached, "{share} %");
        };
        check(1, 1);
        check(10, 2);
        check(11, 3);
        check(50, 10);
        check(99, 20);
        assert_eq!(Concerned(Vec::new()).through(50), u32::MAX / 100 * 50);
    }

    #[test]
    fn what_is_not_written_yet_is_warned_of_all_the_same() {
        let policy = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, rules: [{}]}\n";
        let document = api::Document {
            file: "mesh.yaml".to_owned(),
            text: service("web") + policy,
        };
        let plan = documents::puts(&[document], "").expect("it can be read");
        let told = warnings(&plan, &Log::new().state).join("\n");
        assert!(told.contains("selects no workloads"), "{told}");
    }

    #[test]
    fn a_preview_shows_the_clients_of_the_askers_namespaces() {
        let client = |node: &str, resources: &[u32]| api::PreviewedClient {
            node: node.to_owned(),
            resources: resources.to_vec(),
            ..Default::default()
        };
        let resource = |name: &str| api::PreviewedResource {
            name: name.to_owned(),
            ..Default::default()
        };
        let all = api::Preview {
            clients: vec![client("bank/a", &[0, 1]), client("shop/b", &[1, 2])],
            resources: ["bank's", "both", "shop's"].map(resource).to_vec(),
            ..Default::default()
        };
        let seen = shown(&Author::of_namespace("shop"), all.clone());
        let expected = api::Preview {
            clients: vec![client("shop/b", &[0, 1])],
            resources: ["both", "shop's"].map(resource).to_vec(),
            hidden_clients: 1,
            ..Default::default()
        };
        assert_eq!(seen, expected);
        assert_eq!(shown(&Author::named("root"), all.clone()), all);
    }
}
