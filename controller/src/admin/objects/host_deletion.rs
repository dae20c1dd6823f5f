//! Deletion of hosts. A host that only its sidecar has declared is a `Workload` for users, but no
//! stored object.

use tonic::Status;
use xds_api::maille::v1 as api;

use crate::admin::{Principal, permissions};
use controller_core::consensus::{Consensus, accepted};
use controller_model::command::{DeleteObject, InstanceRemoval, RemoveInstances, SetMaintenance};
use controller_model::{Command, Kind, Mesh, Name, ObjectKey};

/// The hosts that one request deletes.
#[derive(Debug, Default)]
pub(super) struct HostDeletion {
    /// Those without a stored `Workload`.
    unstored: Vec<ObjectKey>,
    removals: Vec<InstanceRemoval>,
    in_maintenance: Vec<Name>,
    warnings: Vec<String>,
}

impl HostDeletion {
    /// Takes the hosts without a stored `Workload` out of `deletes`. A silent host also goes with
    /// its `Workload`.
    pub(super) fn take_from(deletes: &mut Vec<DeleteObject>, mesh: &Mesh) -> Self {
        let mut hosts = Self::default();
        deletes
            .retain(|delete| delete.key.kind() != Kind::Workload || !hosts.add(&delete.key, mesh));
        hosts
    }

    /// Returns whether the key names a host, and no stored object.
    fn add(&mut self, key: &ObjectKey, mesh: &Mesh) -> bool {
        let name = &key.name;
        let is_stored = mesh.stored(key).is_some();
        let host = mesh.instance(name).filter(|it| it.source.is_none());
        let is_running = host.is_some_and(|host| host.silence.is_none());
        let is_in_maintenance = mesh.maintenance().contains_key(name);
        if (is_stored && is_running) || (host.is_none() && !is_in_maintenance) {
            return false;
        }

        self.removals.extend(host.map(|host| InstanceRemoval {
            name: name.clone(),
            generation: host.generation,
        }));
        if is_running {
            self.warnings.push(format!(
                "{name} still holds its lease, and registers again if it runs; to keep it out, use `maille maintenance start` or `maille ca revoke`"
            ));
        } else if is_in_maintenance {
            self.in_maintenance.push(name.clone());
        }
        if !is_stored {
            self.unstored.push(key.clone());
        }
        !is_stored
    }

    pub(super) async fn authorize(&self, principal: &Principal) -> Result<(), Status> {
        for key in &self.unstored {
            let permission = permissions::delete(Kind::Workload);
            principal.require_on_object(key, permission).await?;
        }
        Ok(())
    }

    /// Removes the hosts, unless this is a dry run, and adds them to a response.
    pub(super) async fn finish(
        self,
        consensus: &dyn Consensus,
        principal: &Principal,
        is_dry_run: bool,
        response: &mut api::DeleteResponse,
    ) -> Result<(), Status> {
        let mut commands = Vec::new();
        if !self.removals.is_empty() {
            let removals = self.removals;
            commands.push(Command::RemoveInstances(RemoveInstances { removals }));
        }
        for name in self.in_maintenance {
            commands.push(Command::SetMaintenance(SetMaintenance {
                name,
                reason: None,
            }));
        }
        if !is_dry_run {
            for command in commands {
                let proposal = principal.proposal((String::new(), 0), command);
                response.index = accepted(consensus.propose(proposal).await?)?.index;
            }
        }

        response.warnings.extend(self.warnings);
        for key in self.unstored {
            response.results.push(api::ObjectResult {
                kind: Kind::Workload.name().to_owned(),
                namespace: key.name.namespace,
                name: key.name.name,
                outcome: api::object_result::Outcome::Deleted.into(),
            });
        }
        Ok(())
    }
}
