//! Instance commands: registration, health reports and removal.

use std::net::IpAddr;

use super::replay::OldRule;
use crate::{
    ApplyResult, Health, Instance, InstanceEntry, Rejection, RejectionCode, State,
    command::{RemoveInstances, ReportHealth},
    limits::{MAX_INSTANCE_ADDRESSES, MAX_INSTANCE_LABELS, MAX_INSTANCE_PORTS},
    references::service_account,
};

impl State {
    pub(super) fn register(&mut self, instance: &Instance) -> Result<ApplyResult, Rejection> {
        validate_instance(instance)?;
        let entry = self.mesh.instances.get(&instance.name).cloned();
        let existing = entry.as_ref().map(|entry| &entry.instance);
        if let Some(existing) = existing.filter(|existing| *existing != instance) {
            check_takeover(existing, instance)?;
        }
        if existing != Some(instance) {
            self.check_service_account(instance)?;
        }

        let mut instance = instance.clone();
        if !self.mesh.follows(OldRule::HostsAreNotRecorded) {
            self.grant_labels(&mut instance)?;
            mark_never_healthy(&mut instance, existing);
        }
        if existing == Some(&instance) {
            return Ok(ApplyResult::default());
        }
        self.mesh.stopped_hosts.remove(&instance.name);
        self.mesh.put_instance(instance, self.log_index);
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
pub(super) fn is_owned_by(instance: &Instance, generation: u64) -> bool {
    instance.source.is_none() && instance.generation == generation
}

/// Marks the unhealthy ports that this process has never reported as healthy.
fn mark_never_healthy(instance: &mut Instance, existing: Option<&Instance>) {
    let generation = instance.generation;
    let earlier = existing.filter(|existing| existing.generation == generation);
    for port in &mut instance.ports {
        let mut reported = earlier.iter().flat_map(|earlier| &earlier.ports);
        let has_served =
            reported.any(|it| it.port == port.port && it.serving_health() != Health::Unknown);
        port.was_never_healthy = port.health() == Health::Unhealthy && !has_served;
    }
}

/// A name belongs to one identity while it is registered. The newest process with that identity
/// owns it, unless that one is silent: a host's clock may have been set back.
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
            "{} is already registered by {}; register under another workload name, or stop that host and run `maille delete workload`",
            new.name, existing.identity
        );
        return Err(Rejection::new(RejectionCode::Conflict, message));
    }
    if existing.generation > new.generation && existing.silence.is_none() {
        let message = format!(
            "a newer process has registered as {}, from {}; stop one of the two, or give each its own `workload.name` and a new join token",
            new.name,
            existing.addresses.join(", ")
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
