//! Readiness: the controller is a voting member with a committed record, is in contact with a
//! leader, and can sign certificates.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::health::Readiness;
use crate::identity::{Authority, CaState};
use crate::model::State;
use crate::raft::Raft;
use crate::supervise::Stage;

pub(super) fn watch(
    stage: &Stage,
    ready: &Readiness,
    raft: &Raft,
    authority: &Authority,
    name: &str,
    partitioned: watch::Receiver<bool>,
) {
    let stopping = stage.stopping();
    let formation = |waiting: &String| match waiting.as_str() {
        "" => None,
        waiting => Some(format!("not a cluster member yet; waiting for {waiting}")),
    };
    stage.spawn_critical(
        "ready: member",
        follow(
            ready.clone(),
            raft.waiting_for(),
            formation,
            stopping.clone(),
        ),
    );
    let learning = |is_learner: &bool| {
        is_learner.then(|| "not a voter yet; the Raft log is still catching up".to_owned())
    };
    stage.spawn_critical(
        "ready: vote",
        follow(
            ready.clone(),
            raft.catching_up(),
            learning,
            stopping.clone(),
        ),
    );
    let name = name.to_owned();
    let recorded = move |state: &Arc<State>| {
        let known = state.members().values().any(|member| member.name == name);
        (!known).then(|| "the member record of this controller is not committed yet".to_owned())
    };
    stage.spawn_critical(
        "ready: described",
        follow(ready.clone(), raft.state(), recorded, stopping.clone()),
    );
    let leader = |leadership: &crate::raft::Leadership| {
        leadership
            .leader
            .is_none()
            .then(|| "there is no leader".to_owned())
    };
    stage.spawn_critical(
        "ready: leader",
        follow(ready.clone(), raft.leadership(), leader, stopping.clone()),
    );
    let partition = |partitioned: &bool| {
        partitioned.then(|| {
            "partitioned from the cluster: there is no quorum, or no other controller can reach this one"
                .to_owned()
        })
    };
    stage.spawn_critical(
        "ready: heard",
        follow(ready.clone(), partitioned, partition, stopping.clone()),
    );
    let ca_state = |ca_state: &CaState| match ca_state {
        CaState::Issuing => None,
        CaState::Waiting => Some("no issuing certificate yet".to_owned()),
        CaState::Sealed(reason) => Some(format!("the CA key is sealed: {reason}")),
    };
    stage.spawn_critical(
        "ready: authority",
        follow(ready.clone(), authority.state(), ca_state, stopping),
    );
}

/// Keeps the controller unready for as long as `blocker` returns a reason.
async fn follow<T: Clone>(
    ready: Readiness,
    mut values: watch::Receiver<T>,
    blocker: impl Fn(&T) -> Option<String>,
    stopping: CancellationToken,
) {
    let mut guard = None;
    loop {
        let value = values.borrow_and_update().clone();
        // Add the new reason before dropping the old one, or it would briefly look ready.
        let reason = blocker(&value).map(|reason| ready.wait_for(reason));
        drop(std::mem::replace(&mut guard, reason));
        tokio::select! {
            () = stopping.cancelled() => return,
            changed = values.changed() => if changed.is_err() { return },
        }
    }
}
