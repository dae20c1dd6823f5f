//! Staged rollout commands. A change starts on a share of the clients, widens, and is finished or
//! aborted.

use std::sync::Arc;

use crate::{
    ApplyResult, Rejection, RejectionCode, State,
    command::{MoveRollout, RolloutStep, StageObjects},
    limits::MAX_STAGED_OBJECTS,
    rollout::{Rollout, RolloutRow},
};

impl State {
    pub(super) fn stage(
        &mut self,
        command: &StageObjects,
        author: &Arc<str>,
    ) -> Result<ApplyResult, Rejection> {
        if let Some(current) = self.mesh.rollout() {
            return Err(conflict(format!(
                "rollout {} by {} is in progress at {}%; finish or abort it first",
                current.id(),
                current.author(),
                current.percent()
            )));
        }
        self.check_not_k8s_managed(&command.write)?;
        let staged = self.stage_write(&command.write, author)?;
        let outcomes = ApplyResult {
            objects: staged.outcomes.clone(),
            ..ApplyResult::default()
        };
        if staged.changed_keys.is_empty() {
            return Ok(outcomes);
        }
        if staged.changed_keys.len() > MAX_STAGED_OBJECTS {
            let message = format!(
                "a rollout can change at most {MAX_STAGED_OBJECTS} objects, found {}; roll them out in batches",
                staged.changed_keys.len()
            );
            return Err(Rejection::new(RejectionCode::Exhausted, message));
        }
        if let Some(key) = staged
            .changed_keys
            .iter()
            .find(|it| it.kind().is_multicluster())
        {
            let message = format!(
                "{key} cannot be staged because it concerns other meshes; apply it without `--staged`"
            );
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        let mut pool = self.vip_pool.clone();
        let mut settled = staged.mesh.clone();
        let services = staged.services();
        let ranges_changed = staged.may_change_any_vip();
        pool.reconcile(&mut settled, &services, ranges_changed, self.log_index)
            .ok();
        // Services that already lacked a virtual IP do not block the rollout.
        if settled.vips != self.mesh.vips
            || settled.unaddressed_count() != self.mesh.unaddressed_count()
        {
            let message = "adding or removing a Service, or changing MeshSettings' vipRange, cannot be staged because virtual IPs change for all clients at once; apply it without `--staged`";
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        let row = RolloutRow {
            id: self.log_index,
            salt: command.salt,
            max_bucket: command.max_bucket,
            percent: command.percent,
            author: author.to_string(),
            write: command.write.clone(),
        };
        let rollout = Rollout::new(row, &self.mesh)
            .map_err(|error| Rejection::new(RejectionCode::Invalid, error.to_string()))?;
        self.mesh.rollout = Some(Arc::new(rollout));
        self.touch_mesh();
        Ok(outcomes)
    }

    pub(super) fn move_rollout(&mut self, command: &MoveRollout) -> Result<ApplyResult, Rejection> {
        let rollout = match &self.mesh.rollout {
            Some(rollout) if rollout.id() == command.id => Arc::clone(rollout),
            Some(other) => {
                let message = format!(
                    "rollout {} has ended; rollout {} is in progress",
                    command.id,
                    other.id()
                );
                return Err(Rejection::new(RejectionCode::NotFound, message));
            }
            None => {
                let message = format!("rollout {} is not in progress", command.id);
                return Err(Rejection::new(RejectionCode::NotFound, message));
            }
        };
        match command.step() {
            RolloutStep::Widen if command.max_bucket < rollout.max_bucket() => {
                return Err(conflict(format!(
                    "rollout {} is already at {}%; it can only be widened, finished or aborted",
                    rollout.id(),
                    rollout.percent()
                )));
            }
            RolloutStep::Widen => {
                let mut wider = Rollout::clone(&rollout);
                wider.row.max_bucket = command.max_bucket;
                wider.row.percent = command.percent;
                self.mesh.rollout = Some(Arc::new(wider));
            }
            RolloutStep::Abort => self.mesh.rollout = None,
            RolloutStep::Finish => {
                let author = rollout.author().into();
                self.mesh.rollout = None;
                let staged = self.write_objects(&rollout.row.write, &author);
                match staged {
                    Ok(_) => self.touch_mesh(),
                    Err(_) => self.mesh.rollout = Some(rollout),
                }
                return staged;
            }
        }
        self.touch_mesh();
        Ok(ApplyResult::default())
    }

    /// Rebuilds the rollout's mesh if this entry changed the base mesh.
    pub(super) fn rebase_rollout(&mut self) {
        if self.mesh.index != self.log_index || self.mesh.rollout.is_none() {
            return;
        }
        let base = self.mesh.clone();
        if let Some(rollout) = &mut self.mesh.rollout {
            Arc::make_mut(rollout).rebase(&base);
        }
    }
}

fn conflict(message: String) -> Rejection {
    Rejection::new(RejectionCode::Conflict, message)
}
