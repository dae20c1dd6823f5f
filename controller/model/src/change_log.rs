//! The recent changes to the mesh, which the dashboard shows beside the traffic.
//!
//! They are derived while the log is applied, and are not in snapshots. A controller therefore
//! knows those since the snapshot from which it started, except those that
//! [`crate::State::replay`] omits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::Vector;
use xds_api::maille::v1::MeshEvent;

use super::kinds::mesh_settings::SETTINGS_NAMESPACE;
use super::policies::policy_attachment::target_key;
use super::{Command, Instance, Kind, Mesh, MeshChange, Name, ObjectKey, Proposal, Rollout};

/// The events in each list, which then takes about a megabyte.
const MAX_EVENTS: usize = 2_048;
/// The changes of one proposal that are examined. Only an import has more.
const MAX_CHANGES: usize = 512;
/// An event with more Services counts for its whole namespace.
const MAX_SERVICES: usize = 16;

/// Two lists, oldest first, so that busy endpoints cannot displace changes to the configuration.
#[derive(Clone, Debug, Default)]
pub struct ChangeLog {
    config: Vector<Arc<MeshEvent>>,
    endpoints: Vector<Arc<MeshEvent>>,
}

impl PartialEq for ChangeLog {
    /// The log is not replicated, so it does not distinguish two states.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl ChangeLog {
    /// Returns the changes to the configuration, and those to endpoints.
    pub const fn lists(&self) -> [&Vector<Arc<MeshEvent>>; 2] {
        [&self.config, &self.endpoints]
    }

    /// Adds the changes that a proposal has made.
    pub(super) fn record(&mut self, meshes: [&Mesh; 2], proposal: &Proposal, time_millis: u64) {
        let (mut events, mut instances) = (Vec::new(), Vec::new());
        for change in meshes[0].diff(meshes[1]).into_iter().take(MAX_CHANGES) {
            match change {
                MeshChange::Object(key) => events.extend(object_event(meshes, &key, proposal)),
                MeshChange::Instance(name) => instances.push(name),
                MeshChange::Vip(_)
                | MeshChange::Import(_)
                | MeshChange::Handover(_)
                | MeshChange::Links
                | MeshChange::Roots
                | MeshChange::Revocations
                | MeshChange::Level
                | MeshChange::TrustDomain
                | MeshChange::Incarnation => {}
            }
        }
        events.extend(rollout_events(meshes, proposal));
        events.extend(endpoint_events(meshes, &instances));
        for mut event in events {
            event.time_millis = time_millis.cast_signed();
            let list = if event.is_endpoints {
                &mut self.endpoints
            } else {
                &mut self.config
            };
            list.push_back(Arc::new(event));
            if list.len() > MAX_EVENTS {
                list.pop_front();
            }
        }
    }
}

fn object_event(meshes: [&Mesh; 2], key: &ObjectKey, proposal: &Proposal) -> Option<MeshEvent> {
    // The permission to view traffic does not extend to the names of Secrets.
    if key.kind() == Kind::Secret {
        return None;
    }
    let (action, author) = match meshes.map(|mesh| mesh.stored(key).map(|it| it.json)) {
        [None, _] => ("created", author(proposal, key)),
        [_, None] => ("deleted", author(proposal, key)),
        [before, after] if before != after => ("changed", author(proposal, key)),
        _ if key.kind() == Kind::FaultPolicy
            && !matches!(proposal.command, Command::Observe(_)) =>
        {
            ("expired", String::new())
        }
        _ => return None,
    };
    Some(event(meshes, key, action.to_owned(), author))
}

/// Kubernetes does not record who changed an object, but only with which program.
fn author(proposal: &Proposal, key: &ObjectKey) -> String {
    let Command::Observe(batch) = &proposal.command else {
        return proposal.author.clone();
    };
    let object = batch.objects.iter().find(|object| object.key == *key);
    match object.map_or("", |object| &object.manager) {
        "" => "Kubernetes".to_owned(),
        manager => manager.to_owned(),
    }
}

/// Describes a step of a staged rollout. One that finishes changes its objects instead.
fn rollout_events(meshes: [&Mesh; 2], proposal: &Proposal) -> Vec<MeshEvent> {
    let stage = |rollout: &Rollout| (rollout.id(), rollout.percent());
    let (rollout, action) = match meshes.map(Mesh::rollout) {
        [before, Some(after)] if before.map(stage) != Some(stage(after)) => (
            after,
            format!("staged for {} % of its clients", after.percent()),
        ),
        [Some(before), None] => (before, "unstaged".to_owned()),
        _ => return Vec::new(),
    };
    let versions = [meshes[1], rollout.mesh()];
    let write = &rollout.row.write;
    let keys = write.puts.iter().map(|put| &put.key);
    let keys = keys.chain(write.deletes.iter().map(|delete| &delete.key));
    let differs = |key: &&ObjectKey| {
        let [base, staged] = versions.map(|mesh| mesh.stored(key).map(|it| it.json));
        base != staged && key.kind() != Kind::Secret
    };
    let staged = keys.take(MAX_CHANGES).filter(differs);
    staged
        .map(|key| event(versions, key, action.clone(), proposal.author.clone()))
        .collect()
}

fn event(meshes: [&Mesh; 2], key: &ObjectKey, action: String, author: String) -> MeshEvent {
    let services = meshes
        .into_iter()
        .flat_map(|mesh| affected_services(mesh, key));
    MeshEvent {
        kind: key.kind().name().to_owned(),
        namespace: key.name.namespace.clone(),
        name: key.name.name.clone(),
        action,
        author,
        services: labels(services.collect()),
        is_mesh_wide: key.name.namespace == SETTINGS_NAMESPACE && key.kind() != Kind::Service,
        ..MeshEvent::default()
    }
}

/// Returns the Services whose traffic an object affects, or none if it does not name them.
fn affected_services(mesh: &Mesh, key: &ObjectKey) -> Vec<Name> {
    let name = &key.name;
    if let Some(target) = mesh.any_policy_target(key) {
        return affected_services(mesh, &target_key(name, target));
    }
    if let Some(policy) = mesh.server_policy(key)
        && policy.selector().is_some()
    {
        return mesh.services_guarded_by(&policy);
    }
    if key.kind() == Kind::Service {
        return vec![name.clone()];
    }
    if key.kind() == Kind::Workload {
        return services_of(mesh, name);
    }
    if key.kind() == Kind::TrafficPolicy {
        let policy = mesh.traffic_policies().get(name);
        let target = policy.map(|entry| &entry.object.spec.target_ref);
        return Vec::from_iter(target.map(|it| it.kind.service(&name.namespace, &it.name)));
    }
    let backends = mesh.backends_of(key).into_iter();
    let mut services = mesh.services_routed_by(key);
    services.extend(backends.map(|(_, _, backend)| backend.service(name)));
    services
}

fn services_of(mesh: &Mesh, workload: &Name) -> Vec<Name> {
    let selecting = mesh.services_selecting(&workload.namespace, &mesh.merged_labels(workload));
    selecting.into_iter().cloned().collect()
}

/// Describes the endpoints that became ready or stopped being so, with one event for each owner.
fn endpoint_events(meshes: [&Mesh; 2], instances: &[Name]) -> Vec<MeshEvent> {
    let mut groups: BTreeMap<_, (usize, BTreeSet<Name>)> = BTreeMap::new();
    for name in instances {
        let ready = meshes.map(|mesh| mesh.instance(name).filter(|it| it.is_healthy()));
        let (mesh, instance, verb) = match ready {
            [None, Some(instance)] => (meshes[1], instance, "gained"),
            [Some(instance), None] => (meshes[0], instance, "lost"),
            _ => continue,
        };
        let services = instance
            .slice_service()
            .map_or_else(|| services_of(mesh, name), |it| vec![it]);
        if !services.is_empty() {
            let group = groups
                .entry((&name.namespace, owner(instance), verb))
                .or_default();
            group.0 += 1;
            group.1.extend(services);
        }
    }
    let events =
        groups.into_iter().map(
            |((namespace, (kind, name), verb), (count, services))| MeshEvent {
                kind,
                namespace: namespace.clone(),
                name,
                action: format!(
                    "{verb} {count} endpoint{}",
                    if count == 1 { "" } else { "s" }
                ),
                services: labels(services),
                is_endpoints: true,
                ..MeshEvent::default()
            },
        );
    events.collect()
}

/// Returns the kind and the name under which an instance's changes are listed.
fn owner(instance: &Instance) -> (String, String) {
    match (&instance.owner, instance.slice_service()) {
        (_, Some(service)) => (Kind::Service.to_string(), service.name),
        (Some(owner), None) => (owner.kind.clone(), owner.name.clone()),
        (None, None) => (Kind::Workload.to_string(), instance.name.name.clone()),
    }
}

fn labels(services: BTreeSet<Name>) -> Vec<String> {
    let listed = services.iter().filter(|_| services.len() <= MAX_SERVICES);
    listed.map(ToString::to_string).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::testing::TestLog;
    use crate::testing::observe::{k8s_service, shop, source};

    fn lines(log: &TestLog) -> Vec<String> {
        let events = log.state.changes().lists().into_iter().flatten();
        let line = |it: &Arc<MeshEvent>| {
            format!("{} {} {} {:?}", it.kind, it.name, it.action, it.services)
        };
        events.map(line).collect()
    }

    #[test]
    fn objects_and_endpoints_are_logged_with_their_services_and_authors() {
        let mut log = TestLog::new();
        let mut batch = shop(1);
        batch.objects[0].manager = "helm".to_owned();
        batch
            .objects
            .push(k8s_service("next", "10.96.0.8", source("s2", 7)));
        log.run(Command::Observe(batch.clone()))
            .into_result()
            .unwrap();
        let route = |backend: &str| {
            format!("
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: split, namespace: shop}}
spec: {{parentRefs: [{{kind: Service, group: '', name: web}}], rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]}}")
        };
        for backend in ["web", "web", "next"] {
            log.put(&route(backend)).into_result().unwrap();
        }
        batch.deleted_pods = batch.pods.drain(..).map(|pod| pod.name).collect();
        log.run(Command::Observe(batch)).into_result().unwrap();
        let expected = [
            r#"Service next created ["shop/next"]"#,
            r#"Service web created ["shop/web"]"#,
            r#"HTTPRoute split created ["shop/web"]"#,
            r#"HTTPRoute split changed ["shop/next", "shop/web"]"#,
            r#"Workload web-1 gained 1 endpoint ["shop/next", "shop/web"]"#,
            r#"Workload web-1 lost 1 endpoint ["shop/next", "shop/web"]"#,
        ];
        assert_eq!(lines(&log), expected);
        assert_eq!(log.state.changes().config[1].author, "helm");
    }

    #[test]
    fn a_policy_with_a_selector_concerns_only_the_services_that_it_guards() {
        let mut log = TestLog::new();
        log.run(Command::Observe(shop(1))).into_result().unwrap();
        let policy = "
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {name: closed, namespace: shop}
spec: {selector: {matchLabels: {app: web}}, action: Deny, rules: [{}]}";
        log.put(policy).into_result().unwrap();
        let expected = r#"AuthorizationPolicy closed created ["shop/web"]"#;
        assert_eq!(lines(&log)[1], expected);
    }
}
