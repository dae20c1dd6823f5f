//! The workloads that serve a Gateway. They are those with the Gateway's identity.

use xds_api::gateway::service_account;

use controller_model::{Instance, Mesh, Name, in_namespace};

/// Returns the SPIFFE ID of a Gateway's proxies.
pub fn gateway_identity(mesh: &Mesh, gateway: &Name) -> String {
    let (domain, account) = (mesh.original_domain(), service_account(&gateway.name));
    format!("spiffe://{domain}/ns/{}/sa/{account}", gateway.namespace)
}

/// Returns the Gateway that a workload of `namespace` with this identity serves.
pub fn served_gateway<'a>(mesh: &'a Mesh, namespace: &str, identity: &str) -> Option<&'a Name> {
    let mut gateways = in_namespace(mesh.gateways(), namespace).map(|(name, _)| name);
    gateways.find(|name| gateway_identity(mesh, name) == identity)
}

/// Returns a Gateway's proxies.
pub fn replicas<'a>(mesh: &'a Mesh, gateway: &'a Name) -> impl Iterator<Item = &'a Instance> {
    let identity = gateway_identity(mesh, gateway);
    let all = in_namespace(mesh.instances(), &gateway.namespace).map(|(_, entry)| &entry.instance);
    all.filter(move |instance| instance.identity == identity)
}

/// Counts a Gateway's ready proxies.
pub(crate) fn ready_replicas(mesh: &Mesh, gateway: &Name) -> u32 {
    let ready = replicas(mesh, gateway).filter(|instance| instance.is_healthy());
    u32::try_from(ready.count()).unwrap_or(u32::MAX)
}
