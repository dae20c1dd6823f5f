//! The objects whose findings and conditions a change may alter.
//!
//! [`Affected`] says where policies apply differently. This adds the objects that are judged by
//! that: if a canary's pod loses a label, the route that leads to it may now bypass a policy.

use std::collections::BTreeSet;

use crate::bypass::{Bypass, BypassFinder};
use controller_model::peering::import_name;
use controller_model::policies::displacement::Displacement;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{Affected, Kind, Mesh, MeshChange, MeshMode, Name, ObjectKey, in_namespace};

/// The kinds of policy that read Secrets, ConfigMaps or ReferenceGrants.
const READING_KINDS: [Kind; 4] = [
    Kind::BasicAuthPolicy,
    Kind::ExternalAuthPolicy,
    Kind::BackendTlsPolicy,
    Kind::MeshSettings,
];
/// The clients that do not support every feature.
const LIMITED_MODES: [MeshMode; 2] = [MeshMode::Envoy, MeshMode::Grpc];

/// The parts of two meshes that must be examined again. Some may exist in only one, or in neither.
#[derive(Debug, Default)]
pub struct Dependents {
    /// The Services whose present or future workloads may have other policies.
    pub services: BTreeSet<Name>,
    pub objects: BTreeSet<ObjectKey>,
}

impl Dependents {
    pub fn new(meshes: [&Mesh; 2], affected: &Affected) -> Self {
        if affected
            .changes
            .iter()
            .any(|change| is_mesh_wide(meshes, change))
        {
            return Self::all(meshes);
        }
        let mut found = Self::default();
        found
            .objects
            .extend(affected.objects.union(&affected.policies).cloned());
        for mesh in meshes {
            found.add_services(mesh, affected);
        }
        for mesh in meshes {
            found.add_users_of_services(mesh);
            found.add_policies_of_servers(mesh, affected);
            found.add_rivals(mesh, affected);
            found.add_namespaces(mesh, affected);
            found.add_gateways(mesh, affected);
        }
        found
    }

    /// Returns everything, as for a change of the mesh's settings.
    pub fn all(meshes: [&Mesh; 2]) -> Self {
        let mut found = Self::default();
        for mesh in meshes {
            found.services.extend(mesh.services().keys().cloned());
            found.add_kinds(
                mesh,
                Kind::ALL.into_iter().filter(|kind| *kind != Kind::Workload),
            );
        }
        found
    }

    /// Returns the routes, exports and `TrafficPolicy`s, which can lead traffic past a policy.
    pub fn diverting_objects(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.iter().filter(|key| {
            key.kind().is_route() || matches!(key.kind(), Kind::ServiceExport | Kind::TrafficPolicy)
        })
    }

    /// Returns the objects whose status may differ. A policy that selects many workloads is dear to
    /// examine, so it is included only if one of its bypasses has changed.
    pub fn into_statuses(mut self, meshes: [&Mesh; 2]) -> BTreeSet<ObjectKey> {
        let [old, new] = meshes.map(|mesh| {
            let finder = BypassFinder::new(mesh);
            BTreeSet::<Bypass>::from_iter(
                self.diverting_objects()
                    .flat_map(|via| finder.involving(via)),
            )
        });
        for bypass in old.symmetric_difference(&new) {
            self.objects
                .extend([bypass.policy.clone(), bypass.via.clone()]);
        }
        self.objects
    }

    /// Returns each displacement that the change causes, and each conflict that a `written` policy
    /// loses.
    pub fn displacements(
        &self,
        [before, after]: [&Mesh; 2],
        written: &BTreeSet<ObjectKey>,
    ) -> Vec<Displacement> {
        let mut found = Vec::new();
        for policy in self.objects.union(written) {
            for displacement in after.displacements(policy) {
                let is_repeated = displacement.is_conflict() && written.contains(policy);
                if is_repeated || !before.displacements(policy).contains(&displacement) {
                    found.push(displacement);
                }
            }
        }
        found
    }

    fn add_kinds(&mut self, mesh: &Mesh, kinds: impl IntoIterator<Item = Kind>) {
        for kind in kinds {
            self.add_names(kind, mesh.list_stored(kind));
        }
    }

    fn add_names<'a, T>(&mut self, kind: Kind, entries: impl IntoIterator<Item = (&'a Name, T)>) {
        let keys = entries
            .into_iter()
            .map(|(name, _)| ObjectKey::new(kind, name.clone()));
        self.objects.extend(keys);
    }

    fn add_services(&mut self, mesh: &Mesh, affected: &Affected) {
        let mut subsets = BTreeSet::new();
        for service in &affected.services {
            // The subsets of a subset are already there.
            if !subsets.contains(service) {
                subsets.extend(mesh.with_subsets(service));
            }
        }
        self.services.extend(subsets);
        for workload in &affected.servers {
            self.services.extend(mesh.services_of(workload));
        }
        // Many policies may have one selector, or none.
        let mut selectors = BTreeSet::new();
        for key in &affected.objects {
            self.services.extend(mesh.services_routed_by(key));
            if key.kind() == Kind::Service {
                self.services.insert(key.name.clone());
            } else if let Some(policy) = mesh.server_policy(key) {
                let selector = (&key.name.namespace, policy.selector());
                if policy.target().is_some() || selectors.insert(selector) {
                    self.services.extend(mesh.services_guarded_by(&policy));
                }
            } else if let Some(target) = mesh.target_of(key).filter(|it| it.kind() == Kind::Service)
            {
                self.services.insert(target.name);
            }
        }
    }

    fn add_users_of_services(&mut self, mesh: &Mesh) {
        let imports = Vec::from_iter(self.services.iter().map(import_name));
        let services = || self.services.iter().chain(&imports);
        self.objects.extend(mesh.objects_diverting(services()));
        self.objects.extend(
            services()
                .flat_map(|service| mesh.referrers(service))
                .cloned(),
        );
        for service in &self.services {
            self.objects
                .extend(token_rivals(&mesh.specific_policies_at(service)));
        }
    }

    /// Adds the policies that may conflict on a server, or that its proxy may not support.
    fn add_policies_of_servers(&mut self, mesh: &Mesh, affected: &Affected) {
        for workload in &affected.servers {
            let is_limited = mesh
                .instance(workload)
                .is_some_and(|it| LIMITED_MODES.contains(&it.mesh()));
            let policies = mesh.specific_policies_of(workload).candidates;
            self.objects.extend(token_rivals(&policies));
            if is_limited {
                self.objects
                    .insert(ObjectKey::new(Kind::Workload, workload.clone()));
                self.objects.extend(
                    policies
                        .iter()
                        .filter(|policy| !policy.covers_namespace())
                        .map(ServerPolicy::key),
                );
            }
        }
    }

    fn add_rivals(&mut self, mesh: &Mesh, affected: &Affected) {
        for change in &affected.changes {
            match change {
                MeshChange::Object(key) => {
                    self.objects.extend(mesh.target_of(key));
                    // Only these may share their target.
                    if key.kind() != Kind::AuthorizationPolicy {
                        self.objects
                            .extend(mesh.rivals_of(key).into_iter().cloned());
                    }
                }
                MeshChange::Handover(name) => {
                    let assignments = mesh
                        .handovers()
                        .get(name)
                        .into_iter()
                        .flat_map(|it| &it.assignments);
                    self.objects
                        .extend(assignments.map(|assignment| assignment.policy.clone()));
                }
                _ => {}
            }
        }
    }

    /// Adds the few objects that are judged by their whole namespace.
    fn add_namespaces(&mut self, mesh: &Mesh, affected: &Affected) {
        let names = self
            .services
            .iter()
            .chain(self.objects.iter().map(|key| &key.name));
        let mut namespaces = BTreeSet::from_iter(names.map(|name| name.namespace.clone()));
        // A gateway's route can split the traffic of another namespace's Service that fails over.
        let routes = affected.objects.iter().filter(|key| key.kind().is_route());
        let hops = routes.flat_map(|route| mesh.route_hops(route));
        namespaces.extend(hops.map(|hop| hop.backend.0.namespace));
        for namespace in namespaces {
            self.add_names(Kind::TrafficPolicy, mesh.failover_ports(&namespace));
            let backends = mesh.failover_backends(&namespace);
            if !backends.is_empty() {
                self.objects
                    .extend(mesh.blanket_policies(&namespace).map(|policy| policy.key()));
            }
            for (backend, _) in backends {
                self.objects.extend(
                    mesh.specific_policies_at(&backend)
                        .iter()
                        .map(|policy| policy.key()),
                );
                self.objects
                    .extend(mesh.routes_to(&backend).into_iter().cloned());
            }
            // A Service's own routes report the gaps that any other route causes.
            for (_, (service, _)) in mesh.failover_ports(&namespace) {
                self.objects.extend(mesh.attached_routes(&service).cloned());
            }
            // A backend's own TrafficPolicy can keep it from failing over.
            let ports = mesh.failover_ports(&namespace).into_iter();
            for (backend, _) in ports.flat_map(|(_, port)| mesh.diverted_ports(&port)) {
                let service = ObjectKey::new(Kind::Service, backend);
                self.objects
                    .extend(mesh.policies_targeting(&service).into_iter().cloned());
            }
            self.add_names(
                Kind::BackendTlsPolicy,
                in_namespace(mesh.backend_tls_policies(), &namespace),
            );
        }
        let edits = affected
            .objects
            .iter()
            .map(|key| (key.kind(), key.name.namespace.as_str()));
        for (kind, namespace) in BTreeSet::from_iter(edits) {
            match kind {
                // The settings name the collector of traces.
                Kind::Service => self.add_kinds(mesh, [Kind::MeshSettings]),
                Kind::AuthorizationPolicy => {
                    self.add_names(
                        Kind::ServiceExport,
                        in_namespace(mesh.service_exports(), namespace),
                    );
                }
                // The first or the last one decides whether any claims are verified.
                Kind::JwtPolicy if mesh.first_in_namespace(kind, namespace).is_none() => {
                    self.add_names(
                        Kind::AuthorizationPolicy,
                        in_namespace(mesh.authorization_policies(), namespace),
                    );
                    self.add_names(
                        Kind::RateLimitPolicy,
                        in_namespace(mesh.rate_limit_policies(), namespace),
                    );
                }
                Kind::ServiceExport => self.add_kinds(mesh, [Kind::Peering]),
                _ => {}
            }
        }
    }

    /// Adds the routes that compete with an edited one at a gateway, and the policies of all
    /// routes.
    fn add_gateways(&mut self, mesh: &Mesh, affected: &Affected) {
        let mut edited_routes = BTreeSet::new();
        let mut concerns_all_gateways = false;
        for key in &affected.objects {
            let subject = mesh.target_of(key).unwrap_or_else(|| key.clone());
            let parents = mesh.parents_of(&subject).iter();
            let parents =
                Vec::from_iter(parents.filter_map(|parent| parent.gateway(&subject.name)));
            // Any rule of a Gateway may use the claims of a token.
            concerns_all_gateways |= subject.kind().is_gateway_kind()
                || (key.kind() == Kind::JwtPolicy && !parents.is_empty());
            if !parents.is_empty() {
                let gateways = mesh.gateways_of(&subject).into_iter();
                self.objects.extend(
                    gateways
                        .map(|name| ObjectKey::new(Kind::Gateway, name))
                        .chain(parents),
                );
                edited_routes.insert(subject);
            }
        }

        if concerns_all_gateways {
            self.add_kinds(
                mesh,
                Kind::ALL.into_iter().filter(|kind| kind.is_gateway_kind()),
            );
            self.add_kinds(mesh, READING_KINDS);
            self.add_kinds(mesh, [Kind::ExternalService]);
            self.objects.extend(mesh.gateway_routes().cloned());
        } else if !edited_routes.is_empty() {
            self.objects.extend(
                mesh.routes_sharing_hosts(&edited_routes)
                    .into_iter()
                    .cloned(),
            );
            // These send their checks through one of the Gateway's routes.
            let checking = mesh.external_auth_policies().iter();
            self.add_names(
                Kind::ExternalAuthPolicy,
                checking.filter(|(_, entry)| entry.object.spec.backend_ref.is_none()),
            );
        }
        let attached = Vec::from_iter(
            self.objects
                .iter()
                .flat_map(|key| mesh.policies_targeting(key)),
        );
        self.objects.extend(attached.into_iter().cloned());
    }
}

/// Returns the `JWTPolicy`s among those of one server if there are several, which may conflict.
fn token_rivals(policies: &[ServerPolicy<'_>]) -> Vec<ObjectKey> {
    let verifying = policies
        .iter()
        .filter(|policy| policy.kind() == Kind::JwtPolicy);
    let keys = Vec::from_iter(verifying.map(ServerPolicy::key));
    if keys.len() > 1 { keys } else { Vec::new() }
}

/// Returns whether a change may concern any object. Such changes are rare.
fn is_mesh_wide([before, after]: [&Mesh; 2], change: &MeshChange) -> bool {
    match change {
        MeshChange::Object(key) => matches!(
            key.kind(),
            Kind::MeshSettings | Kind::Peering | Kind::ExternalService | Kind::BackendTlsPolicy
        ),
        // A namespace gets its first limited client, or loses its last.
        MeshChange::Instance(name) => LIMITED_MODES.into_iter().any(|mode| {
            let namespace = Some(name.namespace.as_str());
            before.has_mode(mode, namespace) != after.has_mode(mode, namespace)
        }),
        MeshChange::Import(service) => {
            before.export_descriptions(service) != after.export_descriptions(service)
        }
        MeshChange::Links
        | MeshChange::Revocations
        | MeshChange::Level
        | MeshChange::TrustDomain
        | MeshChange::Incarnation => true,
        MeshChange::Vip(_) | MeshChange::Handover(_) | MeshChange::Roots => false,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Audience;
    use controller_model::gateway::Resolver;
    use controller_model::references::{self, conditions::route_conditions_with};
    use controller_model::testing::{TestLog, random::for_random_changes, service};

    /// Checks that the objects outside the dependents keep their conditions, and counts them.
    fn compare_other_objects(before: &Mesh, after: &Mesh) -> usize {
        let mut compared = 0;
        let meshes = [before, after];
        let dirty =
            Dependents::new(meshes, &Affected::between(before, after)).into_statuses(meshes);
        let audiences = meshes.map(|mesh| (mesh, Audience::new(mesh)));
        for key in Dependents::all(meshes).objects.difference(&dirty) {
            let [old, new] = audiences.each_ref().map(|(mesh, audience)| {
                let object = mesh.parsed(key)?;
                let mut conditions = audience.conditions(&object);
                conditions.extend(audience.effective(&object, false));
                conditions.extend(mesh.conflicted_condition(key));
                conditions.extend(mesh.peering_conditions(key));
                conditions.extend(route_conditions_with(&mut Resolver::new(mesh), key).concat());
                let problems = references::check(mesh, mesh, std::slice::from_ref(key));
                // The name that a message suggests may be that of any Service.
                let text = format!("{conditions:?} {problems:?}");
                Some(String::from_iter(
                    text.split(" (did you mean ")
                        .enumerate()
                        .map(|(index, part)| {
                            part.split_once("?)")
                                .filter(|_| index > 0)
                                .map_or(part, |(_, rest)| rest)
                        }),
                ))
            });
            assert_eq!(old, new, "{key}");
            compared += 1;
        }
        compared
    }

    #[test]
    fn other_objects_keep_their_conditions() {
        let mut compared = 0;
        for_random_changes(|before, after| compared += compare_other_objects(before, after));
        assert!(compared > 1000, "{compared}");
    }

    #[test]
    fn a_new_split_by_another_namespace_refreshes_the_policies_of_its_backends() {
        let mut log = TestLog::new();
        let policy = |service: &str, field: &str| {
            format!(
                "{{apiVersion: maille.dev/v1alpha1, kind: TrafficPolicy, metadata: {{name: {service}}}, spec: {{targetRef: {{name: {service}}}, {field}}}}}\n---\n"
            )
        };
        let objects = [
            service("web"),
            service("canary"),
            policy("web", "failover: OtherClusters"),
            policy("canary", "timeout: 1s"),
            "{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: edge}, spec: {gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP}]}}\n---\n".to_owned(),
            "{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: edge}, spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: edge}], to: [{group: '', kind: Service}]}}".to_owned(),
        ];
        log.put(&objects.concat()).into_result().unwrap();
        let before = log.state.mesh().clone();
        let split = "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: split, namespace: edge}, spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, namespace: default, port: 80}, {name: canary, namespace: default, port: 80}]}]}}";
        log.put(split).into_result().unwrap();
        let after = log.state.mesh();

        let failover = Name::new("default", "web");
        assert_ne!(
            before.failover_gaps(&failover),
            after.failover_gaps(&failover)
        );
        compare_other_objects(&before, after);
    }
}
