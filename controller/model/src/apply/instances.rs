//! Instance commands: registration, health reports and removal.

use std::net::IpAddr;

use crate::{
    ApplyResult, Instance, InstanceEntry, Rejection, RejectionCode, State,
    command::{RemoveInstances, ReportHealth},
    limits::{MAX_INSTANCE_ADDRESSES, MAX_INSTANCE_LABELS, MAX_INSTANCE_PORTS},
    references::service_account,
};

impl State {
    pub(super) fn register(&mut self, instance: &Instance) -> Result<ApplyResult, Rejection> {
        validate_instance(instance)?;
        if let Some(existing) = self.mesh.instances.get(&instance.name) {
            if existing.instance == *instance {
                return Ok(ApplyResult::default());
            }
            check_takeover(&existing.instance, instance)?;
        }
        self.check_service_account(instance)?;
        self.mesh.put_instance(instance.clone(), self.log_index);
        self.mesh.stopped_hosts.remove(&instance.name);
        self.touch_mesh();
        Ok(ApplyResult::default())
    }

    pub(super) fn report_health(&mut self, command: &ReportHealth) -> ApplyResult {
        let mut skipped = 0;
        let mut changed = false;
        for change in &command.changes {
            let entry = self.mesh.instances.get(&change.name);
            let Some(entry) = entry.filter(|entry| is_owned_by(&entry.instance, change.generation))
            else {
                skipped += 1;
                continue;
            };
            let mut instance = entry.instance.clone();
            let Some(port) = instance
                .ports
                .iter_mut()
                .find(|port| port.port == change.port)
            else {
                skipped += 1;
                continue;
            };
            if port.health != change.health {
                port.health = change.health;
                changed = true;
                let entry = InstanceEntry {
                    instance,
                    changed_at: self.log_index,
                };
                self.mesh
                    .instances
                    .insert(change.name.clone(), entry.into());
            }
        }
        if changed {
            self.touch_mesh();
        }
        ApplyResult {
            skipped,
            ..ApplyResult::default()
        }
    }

    pub(super) fn remove_instances(&mut self, command: &RemoveInstances) -> ApplyResult {
        let mut skipped = 0;
        for end in &command.removals {
            let entry = self.mesh.instances.get(&end.name);
            if entry.is_some_and(|entry| is_owned_by(&entry.instance, end.generation)) {
                self.mesh.remove_instance(&end.name);
                self.mesh.record_stopped_host(&end.name);
                self.touch_mesh();
            } else {
                skipped += 1;
            }
        }
        ApplyResult {
            skipped,
            ..ApplyResult::default()
        }
    }

    /// Checks the sidecar's identity against the service account that its `Workload` may require.
    fn check_service_account(&self, instance: &Instance) -> Result<(), Rejection> {
        let workload = self.mesh.workloads().get(&instance.name);
        let required = workload.and_then(|entry| entry.object.spec.service_account.as_deref());
        match (required, service_account(&instance.identity)) {
            (Some(required), actual) if actual != Some(required) => Err(Rejection::new(
                RejectionCode::Conflict,
                format!(
                    "Workload {} requires the service account `{required}`, but the sidecar authenticated as {}; give it a token for `{required}`, or change the Workload",
                    instance.name, instance.identity
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// Whether the process of this generation may update the instance. Only Kubernetes may update a
/// pod.
fn is_owned_by(instance: &Instance, generation: u64) -> bool {
    instance.source.is_none() && instance.generation == generation
}

/// A name belongs to one identity until it is withdrawn or its lease expires. The newest process
/// with that identity owns it.
fn check_takeover(existing: &Instance, new: &Instance) -> Result<(), Rejection> {
    if existing.source.is_some() {
        let message = format!(
            "{} is a Kubernetes pod; register under another workload name",
            new.name
        );
        return Err(Rejection::new(RejectionCode::Conflict, message));
    }
    if existing.identity != new.identity {
        let message = format!(
            "{} is already registered by {}; withdraw that registration, or register under another workload name",
            new.name, existing.identity
        );
        return Err(Rejection::new(RejectionCode::Conflict, message));
    }
    if existing.generation > new.generation {
        let message = format!(
            "a newer process has registered as {}; stop this one",
            new.name
        );
        return Err(Rejection::new(RejectionCode::Superseded, message));
    }
    Ok(())
}

pub(super) fn validate_instance(instance: &Instance) -> Result<(), Rejection> {
    let invalid = |message: String| Err(Rejection::new(RejectionCode::Invalid, message));
    let name = &instance.name;
    if name.namespace.is_empty() || name.name.is_empty() {
        return invalid("an instance needs a namespace and a name".to_owned());
    }
    // A pod's sidecar requests its inbound policy before the pod's address is known.
    let min = usize::from(instance.source.is_none());
    if !(min..=MAX_INSTANCE_ADDRESSES).contains(&instance.addresses.len()) {
        return invalid(format!(
            "{name} needs {min} to {MAX_INSTANCE_ADDRESSES} addresses, not {}",
            instance.addresses.len()
        ));
    }
    if let Some(address) = instance
        .addresses
        .iter()
        .find(|address| address.parse::<IpAddr>().is_err())
    {
        return invalid(format!("{name}: `{address}` is not an IP address"));
    }
    if instance.ports.len() > MAX_INSTANCE_PORTS || instance.labels.len() > MAX_INSTANCE_LABELS {
        return invalid(format!(
            "{name} can have at most {MAX_INSTANCE_PORTS} ports and {MAX_INSTANCE_LABELS} labels"
        ));
    }
    let is_port = |port: u32| (1..=u32::from(u16::MAX)).contains(&port);
    if let Some(port) = instance.ports.iter().find(|port| !is_port(port.port)) {
        return invalid(format!(
            "{name}: {} is not a port; use 1 to 65535",
            port.port
        ));
    }
    if instance.mesh_port > u32::from(u16::MAX) {
        return invalid(format!(
            "{name}: {} is not a port; use 1 to 65535",
            instance.mesh_port
        ));
    }
    Ok(())
}
