//! The objects that the limits on editors affect: those with a host-local address, and those that
//! send traffic to an external host which no application has dialled.

use std::net::{IpAddr, SocketAddr};

use xds_api::runtime::address_guard::classify;

use controller_model::kinds::route::ServiceKind;
use controller_model::mesh::{cluster_name, settings_name};
use controller_model::policies::egress::{external_name, is_namespaced_external};
use controller_model::services::endpoint::is_host_local;
use controller_model::{Instance, Kind, Mesh, MeshMode, Name, ObjectKey, State};

const ADMIN_ONLY: &str = "only an administrator can write a loopback, link-local or similar address; the stored one stays in effect, so delete it if an editor wrote it";
const IGNORED: &str = "an endpoint at a cloud metadata or similar address gets no traffic; call that address directly";
const UNREGISTERED: &str = "a sidecar can neither register nor keep a link-local or similar address, nor loopback unless it runs on a controller's host; correct `workload.addresses`";
const NOT_IMPORTED: &str = "endpoints at loopback, link-local or similar addresses are not imported; list them in `networks`";
const LINK_LOCAL: &str = "the ExternalService is not reached if its host resolves to a link-local or cloud metadata address; if it does, use a Workload instead";
const ENVOY: &str =
    "Envoys in other namespaces cannot reach the ExternalService; move it to `maille-system`";

/// Returns the affected objects, each with what happens to it.
pub(super) fn find(mesh: &Mesh) -> Vec<(ObjectKey, String)> {
    let found = [workloads, slice_endpoints, peerings, external_backends].map(|find| find(mesh));
    let found = found.into_iter().flatten();
    found.map(|(key, text)| (key, text.to_owned())).collect()
}

type Changes = Vec<(ObjectKey, &'static str)>;

/// Returns whether a Kubernetes endpoint at an address gets traffic only until the finalization.
fn becomes_ignored(address: IpAddr) -> bool {
    classify(address).is_some() && !is_host_local(&address)
}

fn workloads(mesh: &Mesh) -> Changes {
    let found = mesh.workloads().iter().filter_map(|(name, entry)| {
        let mut addresses = entry.object.spec.addresses.iter().copied();
        let text = if mesh.is_k8s_namespace(&name.namespace) {
            addresses.any(becomes_ignored).then_some(IGNORED)
        } else {
            addresses.find_map(classify).map(|_| ADMIN_ONLY)
        };
        Some((ObjectKey::new(Kind::Workload, name.clone()), text?))
    });
    found.collect()
}

fn slice_endpoints(mesh: &Mesh) -> Changes {
    let instances = mesh.instances().values().map(|entry| &entry.instance);
    let ignored = instances.filter(|it| it.ip_addresses().any(becomes_ignored));
    let services = ignored.filter_map(Instance::slice_service);
    services
        .map(|it| (ObjectKey::new(Kind::Service, it), IGNORED))
        .collect()
}

/// Returns the registered workloads that may lose their lease.
pub(super) fn registrations(state: &State) -> Vec<(ObjectKey, String)> {
    let is_on_loopback = |text: &String| {
        text.parse()
            .is_ok_and(|it: SocketAddr| it.ip().is_loopback())
    };
    let is_one_host = state.xds_addresses().iter().all(is_on_loopback);
    let mesh = state.mesh();
    let instances = mesh.instances().values().map(|entry| &entry.instance);
    let refused = instances.filter(|instance| {
        let mut addresses = mesh.unapproved_addresses(instance);
        instance.source.is_none() && addresses.any(|ip| !(is_one_host && ip.is_loopback()))
    });
    let keys = refused.map(|it| ObjectKey::new(Kind::Workload, it.name.clone()));
    keys.map(|key| (key, UNREGISTERED.to_owned())).collect()
}

fn peerings(mesh: &Mesh) -> Changes {
    let affected = mesh.peered_meshes().into_iter().filter(|peered| {
        let ports = mesh.imports_of(peered.name).flat_map(|(_, it)| &it.ports);
        let endpoints = ports.flat_map(|port| &port.endpoints);
        let mut addresses = endpoints.filter_map(|it| it.address.parse().ok());
        addresses.any(|address| peered.spec.is_host_local(address))
    });
    let keys = affected.map(|peered| ObjectKey::new(Kind::Peering, cluster_name(peered.name)));
    keys.map(|key| (key, NOT_IMPORTED)).collect()
}

fn external_backends(mesh: &Mesh) -> Changes {
    let has_foreign_envoy = |namespace: &str| {
        let mut instances = mesh.instances().values().map(|entry| &entry.instance);
        instances.any(|it| it.mesh() == MeshMode::Envoy && it.name.namespace != namespace)
    };
    let mut found = Vec::new();
    for route in mesh.routes() {
        let backends = mesh.backends_of(&route).into_iter();
        let backends = backends.map(|(_, _, backend)| backend.service(&route.name));
        let external: Vec<Name> = backends.filter(|it| external_name(it).is_some()).collect();
        let (parents, namespace) = (mesh.parents_of(&route), &route.name.namespace);
        let services = || parents.iter().map(|parent| parent.service(&route.name));
        let is_dialled = |backend: &Name| services().all(|it| it.as_ref() == Some(backend));
        if !external.iter().all(is_dialled) {
            found.push((route.clone(), LINK_LOCAL));
        }
        let is_own_service = |it: Name| it.namespace == *namespace && external_name(&it).is_none();
        if external.iter().any(is_namespaced_external)
            && services().flatten().any(is_own_service)
            && has_foreign_envoy(namespace)
        {
            found.push((route.clone(), ENVOY));
        }
    }
    for (name, entry) in mesh.external_auth_policies() {
        let backend = entry.object.spec.backend_ref.as_ref();
        if backend.is_some_and(|it| it.kind == ServiceKind::ExternalService) {
            let key = ObjectKey::new(Kind::ExternalAuthPolicy, name.clone());
            found.push((key, LINK_LOCAL));
        }
    }
    let tracing = mesh
        .settings()
        .and_then(|it| it.object.spec.tracing.as_ref());
    if tracing.is_some_and(|it| it.collector.kind == ServiceKind::ExternalService) {
        let key = ObjectKey::new(Kind::MeshSettings, settings_name());
        found.push((key, LINK_LOCAL));
    }
    found
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::Command;
    use controller_model::peering::UpdateLink;
    use controller_model::testing::peering::{peered_log, remote, update_link};
    use controller_model::testing::{instance, service, upgrade::member};

    #[test]
    fn every_affected_object_is_named() {
        let mut log = peered_log();
        let api = "{group: maille.dev, kind: ExternalService, name: api, port: 80}";
        let route = |name: &str, parent: &str| {
            format!(
                "{{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {{name: {name}}}, spec: {{parentRefs: [{parent}], rules: [{{backendRefs: [{api}]}}]}}}}\n---\n"
            )
        };
        let objects = [
            &*service("web"),
            &route("dialled", api),
            &route("routed", "{kind: Service, name: web}"),
            "{apiVersion: maille.dev/v1alpha1, kind: ExternalService, metadata: {name: api}, spec: {hosts: [a.test], ports: [{port: 80, appProtocol: http}]}}\n---\n",
            "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: near}, spec: {addresses: ['::1']}}\n---\n",
            "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: far}, spec: {addresses: [10.0.0.1]}}",
        ];
        log.put(&objects.concat()).into_result().unwrap();
        let local = Instance {
            addresses: vec!["127.0.0.1".to_owned()],
            ..instance("local", 1)
        };
        let envoy = Instance {
            name: Name::new("bank", "envoy"),
            mesh: MeshMode::Envoy as i32,
            ..instance("envoy", 1)
        };
        for instance in [local, envoy] {
            log.run(Command::Register(instance)).into_result().unwrap();
        }
        let mut import = remote("shop", "a", 80);
        import.ports[0].endpoints[0].address = "127.0.0.1".to_owned();
        let update = UpdateLink {
            services: vec![import],
            ..UpdateLink::default()
        };
        update_link(&mut log, update);
        assert_eq!(registrations(&log.state), []);
        log.run(member(1, 4)).into_result().unwrap();
        let found = [registrations(&log.state), find(log.state.mesh())].concat();
        let found = found.iter().map(|(key, text)| (&*key.name.name, &**text));
        let expected = [
            ("local", UNREGISTERED),
            ("near", ADMIN_ONLY),
            ("east", NOT_IMPORTED),
            ("routed", LINK_LOCAL),
            ("routed", ENVOY),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
