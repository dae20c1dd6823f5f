//! The commands that take a host out of its Services without removing it.

use std::sync::Arc;

use super::instances::is_owned_by;
use crate::command::{MarkSilent, SetMaintenance};
use crate::limits::MAX_REASON_BYTES;
use crate::{ApplyResult, Maintenance, Rejection, RejectionCode, State};

impl State {
    pub(super) fn mark_silent(&mut self, command: &MarkSilent) -> ApplyResult {
        let mut skipped = 0;
        for host in &command.hosts {
            match self.mesh.instance(&host.name) {
                Some(instance) if is_owned_by(instance, host.generation) => {
                    let mut instance = instance.clone();
                    instance.silence = Some(Box::new(host.silence.clone()));
                    self.mesh.put_instance(instance, self.log_index);
                    self.touch_mesh();
                }
                Some(_) | None => skipped += 1,
            }
        }
        ApplyResult {
            skipped,
            ..ApplyResult::default()
        }
    }

    pub(super) fn set_maintenance(
        &mut self,
        command: &SetMaintenance,
        author: &str,
    ) -> Result<ApplyResult, Rejection> {
        self.check_maintenance(command)?;
        let name = &command.name;
        let current = self.mesh.maintenance.get(name);
        if current.map(|it| &it.reason) == command.reason.as_ref() {
            return Ok(ApplyResult::default());
        }
        if let Some(reason) = &command.reason {
            let maintenance = Maintenance {
                name: name.clone(),
                reason: reason.clone(),
                author: author.to_owned(),
                since: current.map_or(self.time_seconds(), |current| current.since),
            };
            let maintenance = Arc::new(maintenance);
            self.mesh.maintenance.insert(name.clone(), maintenance);
        } else {
            self.mesh.maintenance.remove(name);
        }
        self.touch_mesh();
        Ok(ApplyResult::default())
    }

    fn check_maintenance(&self, command: &SetMaintenance) -> Result<(), Rejection> {
        let name = &command.name;
        let is_line = |text: &String| {
            (1..=MAX_REASON_BYTES).contains(&text.len()) && !text.contains(char::is_control)
        };
        if !command.reason.as_ref().is_none_or(is_line) {
            let message = format!("the reason must be one line of 1 to {MAX_REASON_BYTES} bytes");
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }

        let instance = self.mesh.instance(name);
        let workload = self.mesh.workload(name);
        if instance.is_some_and(|it| it.source.is_some()) && command.reason.is_some() {
            let message = format!("{name} is a pod; delete it, or fail its readiness probe");
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        if workload.is_some_and(|it| it.group) && command.reason.is_some() {
            let message = format!("{name} admits a group of hosts; name one of those");
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
        let is_known = instance.is_some()
            || workload.is_some()
            || self.has_host(name)
            || self.mesh.maintenance.contains_key(name);
        if !is_known {
            let message = format!("there is no host {name}; list them with `maille get workloads`");
            return Err(Rejection::new(RejectionCode::NotFound, message));
        }
        Ok(())
    }
}
