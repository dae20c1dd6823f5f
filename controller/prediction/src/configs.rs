//! The configuration of each proxy, as the proxy itself decodes it.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use proxy_rules::edge::trusted_headers::TrustedHeaders;
use proxy_rules::snapshot::{
    Cluster, EgressPolicy, Endpoints, Gateway, GatewaySnapshot, InboundResource, Listener, Routes,
};
use proxy_rules::translate::{ResourceValue, translate, translate_egress, translate_gateway};
use xds_api::gateway::{ANY_HOST, RESOURCE_PREFIX, SHARDS, listener_name, shard_name, shard_of};
use xds_api::type_url::TypeUrl;

use crate::probe::MAX_HOST_BYTES;
use crate::proxies::Proxies;
use controller_model::{Mesh, Name};
use controller_xds::{located_endpoints, native_resource};

/// The version of the mesh that a proxy gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct View {
    /// Whether the staged rollout includes the proxy.
    pub(crate) is_staged: bool,
    older_level: Option<u32>,
}

/// A view, a resource's type and name, and the client's namespace or, for endpoints, its location.
type ResourceKey = (View, TypeUrl, Arc<str>, String);

/// The resources of one mesh, each translated at most once.
pub(crate) struct Configs<'a> {
    pub(crate) base: &'a Mesh,
    meshes: HashMap<View, Rc<Mesh>>,
    resources: HashMap<ResourceKey, Option<ResourceValue>>,
    /// By namespace.
    egress: HashMap<(View, String), Option<Arc<EgressPolicy>>>,
    /// By Gateway.
    trusted_headers: HashMap<(View, Name), Rc<TrustedHeaders>>,
}

impl<'a> Configs<'a> {
    pub(crate) fn new(base: &'a Mesh) -> Self {
        Self {
            base,
            meshes: HashMap::new(),
            resources: HashMap::new(),
            egress: HashMap::new(),
            trusted_headers: HashMap::new(),
        }
    }

    pub(crate) fn view(&self, proxies: &Proxies, workload: &Name) -> View {
        View {
            is_staged: self.base.rollout().is_some_and(|it| it.includes(workload)),
            older_level: proxies.older_level(workload),
        }
    }

    pub(crate) fn mesh(&mut self, view: View) -> Rc<Mesh> {
        let build = || {
            let rollout = self.base.rollout().filter(|_| view.is_staged);
            let mesh = rollout.map_or(self.base, |it| it.mesh());
            let older = view.older_level.map(|level| mesh.at_level(level));
            Rc::new(older.unwrap_or_else(|| mesh.clone()))
        };
        self.meshes.entry(view).or_insert_with(build).clone()
    }

    fn get(
        &mut self,
        view: View,
        kind: TypeUrl,
        name: &str,
        client: &str,
    ) -> Option<ResourceValue> {
        let key = (view, kind, Arc::<str>::from(name), client.to_owned());
        if let Some(known) = self.resources.get(&key) {
            return known.clone();
        }
        let decode = if name.starts_with(RESOURCE_PREFIX) && is_gateway_resource(kind, name) {
            translate_gateway
        } else {
            translate
        };
        let body = if kind == TypeUrl::Endpoints && !client.is_empty() {
            located_endpoints(&self.mesh(view), &key.2, client)
        } else {
            native_resource(&self.mesh(view), kind, &key.2, client)
        };
        let value = body.and_then(|body| decode(kind, &key.2, &body).ok());
        self.resources.insert(key, value.clone());
        value
    }

    pub(crate) fn inbound(&mut self, view: View, workload: &Name) -> Option<Arc<InboundResource>> {
        match self.get(view, TypeUrl::Listener, &format!("in/{workload}"), "")? {
            ResourceValue::Inbound(inbound) => Some(inbound),
            _ => None,
        }
    }

    pub(crate) fn egress(&mut self, view: View, namespace: &str) -> Option<Arc<EgressPolicy>> {
        let mesh = self.mesh(view);
        let build = || {
            let policy = controller_xds::egress_policy(&mesh, namespace)?;
            translate_egress(&policy).ok()
        };
        self.egress
            .entry((view, namespace.to_owned()))
            .or_insert_with(build)
            .clone()
    }

    pub(crate) fn listener(
        &mut self,
        view: View,
        name: &str,
        namespace: &str,
    ) -> Option<Arc<Listener>> {
        match self.get(view, TypeUrl::Listener, name, namespace)? {
            ResourceValue::Listener(listener) => Some(listener),
            _ => None,
        }
    }

    pub(crate) fn routes(
        &mut self,
        view: View,
        name: &str,
        namespace: &str,
    ) -> Option<Arc<Routes>> {
        match self.get(view, TypeUrl::Route, name, namespace)? {
            ResourceValue::Routes(routes) => Some(routes),
            _ => None,
        }
    }

    pub(crate) fn cluster(
        &mut self,
        view: View,
        name: &str,
        location: &str,
    ) -> Option<(Arc<Cluster>, Arc<Endpoints>)> {
        let cluster = self.get(view, TypeUrl::Cluster, name, "")?;
        match (cluster, self.get(view, TypeUrl::Endpoints, name, location)?) {
            (ResourceValue::Cluster(cluster), ResourceValue::Endpoints(all)) => {
                Some((cluster, all))
            }
            _ => None,
        }
    }

    pub(crate) fn gateway(&mut self, view: View, name: &Name) -> Option<Arc<Gateway>> {
        let listener = listener_name(&name.namespace, &name.name);
        match self.get(view, TypeUrl::Listener, &listener, "")? {
            ResourceValue::Gateway(gateway) => Some(gateway),
            _ => None,
        }
    }

    /// Returns a Gateway with only the shards that can have routes for a host.
    pub(crate) fn gateway_for(
        &mut self,
        view: View,
        name: &Name,
        host: &str,
    ) -> Option<GatewaySnapshot> {
        // A `Host` header can be far longer than any name that a route lists.
        let wildcards = host
            .match_indices('.')
            .filter(|(dot, _)| host.len() - dot <= MAX_HOST_BYTES)
            .map(|(dot, _)| format!("*{}", &host[dot..]));
        let hostnames = wildcards.chain([host.to_owned(), ANY_HOST.to_owned()]);
        self.gateway_with(view, name, hostnames.map(|hostname| shard_of(&hostname)))
    }

    /// Returns the headers that a Gateway's backends trust. This translates all its shards.
    pub(crate) fn trusted_headers(&mut self, view: View, name: &Name) -> Rc<TrustedHeaders> {
        let key = (view, name.clone());
        if let Some(known) = self.trusted_headers.get(&key) {
            return Rc::clone(known);
        }
        let served = self.gateway_with(view, name, 0..SHARDS);
        let found = Rc::new(served.as_ref().map(TrustedHeaders::new).unwrap_or_default());
        self.trusted_headers.insert(key, Rc::clone(&found));
        found
    }

    /// Returns a Gateway whose other shards are empty.
    fn gateway_with(
        &mut self,
        view: View,
        name: &Name,
        numbers: impl Iterator<Item = u8>,
    ) -> Option<GatewaySnapshot> {
        let gateway = self.gateway(view, name)?;
        let mut shards = vec![Arc::default(); SHARDS.into()];
        for number in numbers {
            let shard = shard_name(&name.namespace, &name.name, number);
            if let Some(ResourceValue::Shard(shard)) = self.get(view, TypeUrl::Route, &shard, "") {
                shards[usize::from(number)] = shard;
            }
        }
        Some(GatewaySnapshot { gateway, shards })
    }

    /// Returns all encoded resources of a Gateway.
    pub(crate) fn gateway_resources(&self, name: &Name) -> Vec<Option<Bytes>> {
        let (namespace, name) = (&name.namespace, &name.name);
        let shards = (0..SHARDS).map(|it| (TypeUrl::Route, shard_name(namespace, name, it)));
        let all = shards.chain([(TypeUrl::Listener, listener_name(namespace, name))]);
        all.map(|(kind, name)| native_resource(self.base, kind, &name.into(), ""))
            .collect()
    }
}

/// Tells a Gateway's resources from those of a Service in a namespace with the name `gateway`.
fn is_gateway_resource(kind: TypeUrl, name: &str) -> bool {
    matches!(kind, TypeUrl::Listener | TypeUrl::Route) && !name.contains(':')
}
