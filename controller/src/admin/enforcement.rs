//! Reports the objects that connected proxies cannot enforce, for writes and for `maille check`.

use std::collections::BTreeSet;

use tonic::Response;
use tonic::metadata::MetadataValue;
use xds_api::maille::v1 as api;
use xds_api::node::ENFORCEMENT_HEADER;
use xds_api::port_set::PortSet;

use super::objects::documents::WritePlan;
use super::usage::RecentCalls;
use super::{Principal, finalization, view};
use controller_capabilities::{
    Bypass, BypassFinder, LimitedProxies, can_have_gaps, may_have_gaps, unaccepted_bundle,
};
use controller_core::identity::now;
use controller_k8s::ExcludedNamespaces;
use controller_model::kinds::mesh_settings::DefaultAuthorization;
use controller_model::{
    AnyObject, Instance, Kind, Mesh, MeshMode, Name, ObjectKey, Rollout, State,
};
use controller_xds::{allow_policies, served_gateway, unresolved_targets};

/// The limit on the gaps, on the faults and on the bypasses in one response.
const MAX_LISTED: usize = 100;

/// Wraps a response whose warnings cover the enforcement gaps of a change.
pub(super) fn checked_response<T>(message: T) -> Response<T> {
    let mut response = Response::new(message);
    let value = MetadataValue::from_static("true");
    response.metadata_mut().insert(ENFORCEMENT_HEADER, value);
    response
}

/// Lists the gaps in the proxies, and the faults of the objects, of the visible namespaces. A
/// message names an object of another namespace only if `viewer` may view it.
pub(super) fn list(
    state: &State,
    streams: api::ProxiesResponse,
    excluded: &ExcludedNamespaces,
    calls: &RecentCalls,
    viewer: &Principal,
    is_visible: &dyn Fn(&str) -> bool,
) -> api::EnforcementGapsResponse {
    let mesh = state.mesh();
    let proxies = LimitedProxies::new(&streams.proxies);
    let visible = proxies.filter(|workload| is_visible(&workload.namespace));
    let is_staged = |workload: &Name| mesh.rollout().is_some_and(|it| it.includes(workload));
    let mut gaps = find_gaps(
        mesh,
        &visible.filter(|workload| !is_staged(workload)),
        viewer,
    );
    if let Some(rollout) = mesh.rollout() {
        gaps.extend(find_gaps(
            rollout.mesh(),
            &visible.filter(is_staged),
            viewer,
        ));
    }
    gaps.sort_by_key(|gap| !gap.denies);
    gaps.truncate(MAX_LISTED);
    let excluded = excluded.without_proxies(mesh);
    let mut faults = view::object_faults(mesh, |key| {
        let namespace = &key.name.namespace;
        let is_foreign = excluded.contains(namespace) && calls.is_unused_route(mesh, key);
        key.kind().is_cluster_scoped() || (is_visible(namespace) && !is_foreign)
    });
    let (bypasses, suspected) = bypasses(mesh, viewer, is_visible);
    faults.extend(suspected.into_iter().chain(bundle_faults(state)));
    faults.truncate(MAX_LISTED);
    api::EnforcementGapsResponse {
        gaps,
        faults,
        bypasses: Some(bypasses),
        finalization: Some(finalization::list(state, is_visible)),
        open_hosts: Some(open_hosts(mesh, is_visible)),
        silent_controllers: streams.silent_controllers,
    }
}

/// Lists the hosts whose sidecar leads any meshed client to ports that their firewall may close.
fn open_hosts(mesh: &Mesh, is_visible: &dyn Fn(&str) -> bool) -> api::OpenHosts {
    let is_open = |host: &&Instance| {
        let is_reachable = host.ip_addresses().any(|it| !it.is_loopback());
        // Envoy serves only the registered ports, and a gateway has no application.
        !host.is_pod()
            && host.mesh() == MeshMode::Native
            && is_reachable
            && is_visible(&host.name.namespace)
            && served_gateway(mesh, &host.name.namespace, &host.identity).is_none()
            && mesh.closed_on_mesh_port(host) != PortSet::all()
            && allow_policies(mesh, &host.name, None).is_empty()
    };
    let settings = mesh
        .settings()
        .map(|it| it.object.spec.default_authorization);
    let all = mesh.instances().values().map(|entry| &entry.instance);
    let open = all
        .filter(|_| settings != Some(DefaultAuthorization::Deny))
        .filter(is_open);
    api::OpenHosts {
        names: open
            .take(MAX_LISTED)
            .map(|it| it.name.to_string())
            .collect(),
    }
}

/// Lists the Peerings whose roots applications may trust for every identity.
fn bundle_faults(state: &State) -> impl Iterator<Item = api::ObjectFault> {
    state.mesh().peerings().keys().filter_map(move |name| {
        let key = ObjectKey::new(Kind::Peering, name.clone());
        let (_, message) = unaccepted_bundle(state, &state.mesh().parsed(&key)?, now())?;
        Some(api::ObjectFault {
            object: key.to_string(),
            fails_traffic: false,
            message,
        })
    })
}

/// Lists the bypasses and the unresolved targets of the visible namespaces, also in a rollout.
/// A suspected bypass is listed as a fault, which is only a warning.
fn bypasses(
    mesh: &Mesh,
    viewer: &Principal,
    is_visible: &dyn Fn(&str) -> bool,
) -> (api::PolicyBypasses, Vec<api::ObjectFault>) {
    let may_name = |namespace: &str| viewer.can_view(namespace);
    let meshes = std::iter::once(mesh).chain(mesh.rollout().map(Rollout::mesh));
    let found = meshes
        .clone()
        .flat_map(|mesh| BypassFinder::new(mesh).touching(is_visible));
    let (suspected, found): (Vec<_>, Vec<_>) = found.partition(Bypass::is_suspected);
    let faults = suspected.iter().map(|it| api::ObjectFault {
        object: it.via.to_string(),
        fails_traffic: false,
        message: it.describe(may_name),
    });
    let found = found.into_iter().filter(Bypass::is_certain);
    let mut messages: BTreeSet<String> = found.map(|it| it.describe(may_name)).collect();
    messages.extend(meshes.flat_map(|mesh| unresolved_targets(mesh, is_visible)));
    let messages = messages.into_iter().take(MAX_LISTED).collect();
    (api::PolicyBypasses { messages }, faults.collect())
}

fn find_gaps(
    mesh: &Mesh,
    proxies: &LimitedProxies,
    viewer: &Principal,
) -> Vec<api::EnforcementGap> {
    if proxies.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (key, object) in candidates(mesh, |_| true) {
        let name = if key.kind().is_cluster_scoped() || viewer.can_view(&key.name.namespace) {
            key.to_string()
        } else {
            format!("{} in another namespace", key.kind().name())
        };
        found.extend(
            proxies
                .gaps(mesh, &object)
                .iter()
                .map(|gap| api::EnforcementGap {
                    object: name.clone(),
                    denies: gap.denies(),
                    message: gap.message(),
                }),
        );
    }
    found
}

/// Returns the selected objects that some kind of client cannot enforce.
fn candidates(
    mesh: &Mesh,
    is_selected: impl Fn(&ObjectKey) -> bool,
) -> Vec<(ObjectKey, AnyObject)> {
    let kinds = Kind::ALL
        .into_iter()
        .filter(|kind| may_have_gaps(mesh, *kind));
    let keys = kinds.flat_map(|kind| {
        let names = mesh.list_stored(kind).into_iter();
        names.map(move |(name, _)| ObjectKey::new(kind, name.clone()))
    });
    let objects = keys.filter(is_selected).filter_map(|key| {
        let object = mesh.parsed(&key).filter(can_have_gaps)?;
        Some((key, object))
    });
    objects.collect()
}

impl WritePlan {
    /// Returns the stored objects that the write may extend to more proxies, or `None` if neither
    /// those nor the written ones can have a gap.
    pub(super) fn gap_candidates(&self, after: &Mesh) -> Option<Vec<(ObjectKey, AnyObject)>> {
        let written: BTreeSet<&ObjectKey> = self.objects.iter().map(|it| &it.key).collect();
        let targets = written.iter().filter(|key| {
            key.kind().is_route() || matches!(key.kind(), Kind::Service | Kind::Workload)
        });
        let namespaces: BTreeSet<&str> = targets.map(|key| &*key.name.namespace).collect();
        let neighbours = candidates(after, |key| {
            namespaces.contains(&*key.name.namespace) && !written.contains(key)
        });
        let has_candidates =
            !neighbours.is_empty() || self.objects.iter().any(|it| can_have_gaps(&it.object));
        has_candidates.then_some(neighbours)
    }

    /// Returns a warning for each gap of the written objects, and for each gap of the `neighbours`
    /// that the write extends to more proxies, for example by changing a Service's selector.
    pub(super) fn enforcement_warnings(
        &self,
        [before, after]: [&Mesh; 2],
        neighbours: &[(ObjectKey, AnyObject)],
        streams: &api::ProxiesResponse,
    ) -> Vec<String> {
        let proxies = LimitedProxies::new(&streams.proxies);
        let mut warnings = Vec::new();
        for parsed in &self.objects {
            let found = proxies.warnings(after, &parsed.object).into_iter();
            warnings.extend(found.map(|(path, text)| parsed.problem(&path, text).to_string()));
        }
        for (key, object) in neighbours {
            let known = proxies.gaps(before, object);
            let known: BTreeSet<&Name> = known.into_iter().flat_map(|gap| gap.workloads).collect();
            let gaps = proxies.gaps(after, object).into_iter();
            let grown = gaps.filter(|gap| gap.workloads.iter().any(|it| !known.contains(it)));
            warnings.extend(grown.map(|gap| {
                format!(
                    "the change extends {key} to more proxies: {}",
                    gap.message_for(object)
                )
            }));
        }
        warnings.extend(streams.silent_controllers.iter().map(|controller| {
            format!("controller {controller} did not respond, so it is unknown whether its proxies can enforce the policies; run `maille check` when it is back")
        }));
        warnings
    }
}
