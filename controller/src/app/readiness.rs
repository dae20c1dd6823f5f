//! Readiness: the controller is a voting member with a committed record, is in contact with a
//! leader, serves the mesh's feature level, and can sign certificates.

use tokio::sync::watch;

use controller_core::consensus::wait_throttled;
use controller_core::identity::{Authority, CaState};
use controller_core::util::health::Readiness;
use controller_core::util::supervise::Stage;
use controller_raft::{Phase, Raft};

pub(super) fn watch(
    stage: &Stage,
    ready: &Readiness,
    raft: &Raft,
    authority: &Authority,
    name: &str,
    partitioned: watch::Receiver<bool>,
) {
    let checks = ReadinessChecks { stage, ready };
    checks.start("ready: member", raft.phase(), |phase| {
        (*phase != Phase::Running).then(|| phase.to_string())
    });
    checks.start("ready: voter", raft.catching_up(), |is_learner| {
        is_learner.then(|| "not a voter yet; the Raft log is still catching up".to_owned())
    });
    let name = name.to_owned();
    checks.start("ready: member record", raft.state(), move |state| {
        let known = state.members().values().any(|member| member.name == name);
        (!known).then(|| "the member record of this controller is not committed yet".to_owned())
    });
    checks.start("ready: feature level", raft.state(), |state| {
        let unserved = state.check_served().err()?;
        Some(unserved.to_string())
    });
    checks.start("ready: leader", raft.leadership(), |leadership| {
        let is_leaderless = leadership.leader.is_none();
        is_leaderless.then(|| "there is no leader".to_owned())
    });
    checks.start("ready: partition", partitioned, |partitioned| {
        let text = "partitioned from the cluster: there is no quorum, or no other controller can \
                    reach this one";
        partitioned.then(|| text.to_owned())
    });
    checks.start("ready: authority", authority.state(), |state| match state {
        CaState::Issuing => None,
        CaState::Waiting => Some("no issuing certificate yet".to_owned()),
        CaState::Sealed(reason) => Some(format!("the CA key is sealed: {reason}")),
    });
}

struct ReadinessChecks<'a> {
    stage: &'a Stage,
    ready: &'a Readiness,
}

impl ReadinessChecks<'_> {
    /// Starts a task that keeps the controller unready for as long as `blocker` returns a reason.
    fn start<T: Send + Sync + 'static>(
        &self,
        task: &str,
        mut values: watch::Receiver<T>,
        blocker: impl Fn(&T) -> Option<String> + Send + Sync + 'static,
    ) {
        let (ready, stopping) = (self.ready.clone(), self.stage.stopping());
        // The start may finish before the task first runs, so the first reason is added here.
        let mut reason = blocker(&values.borrow_and_update());
        let mut guard = reason.clone().map(|reason| ready.wait_for(reason));
        self.stage.spawn_critical(task, async move {
            loop {
                let change = wait_throttled(&mut values, |value| blocker(value) != reason);
                tokio::select! {
                    () = stopping.cancelled() => return,
                    changed = change => if changed.is_err() { return },
                }
                reason = blocker(&values.borrow_and_update());
                // Add the new reason before clearing the old one, or it would briefly look ready.
                let next = reason.clone().map(|reason| ready.wait_for(reason));
                if let Some(previous) = std::mem::replace(&mut guard, next) {
                    previous.clear();
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_core::util::supervise::Supervisor;

    #[tokio::test]
    async fn a_condition_holds_before_its_task_runs_and_after_it_stops() {
        let mut supervisor = Supervisor::new();
        let ready = Readiness::default();
        let starting = ready.wait_for("starting");
        let (_sender, values) = watch::channel(());
        let checks = ReadinessChecks {
            stage: &supervisor.stage("test"),
            ready: &ready,
        };
        checks.start("member", values, |()| Some("not a member".to_owned()));
        starting.clear();
        assert!(!ready.is_serving());
        supervisor.stop().await;
        assert!(!ready.is_serving());
    }
}
