//! The state of one xDS stream: its protocol state, the dependencies of its subscriptions, and its
//! current snapshot. Pure: no clock and no IO.

use std::borrow::Cow;
use std::sync::Arc;

use xds_api::delta::{AckResult, RequestError, Response, Server, View};
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::mesh_version::MeshVersion;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::cache::{MeshSnapshot, ResourceCache};
use super::dependencies::{DependencyGraph, LinkSource};
use super::interest::{Interest, SnapshotPosition};
use super::names::{self, GatewayResource};
use super::scope::{ClientContext, ClientIdentity, Dialect, Scope};
use super::translate::{
    ResourceRef, TranslatedResource, WorkloadTracing, envoy, workload_location,
};
use super::wildcard::WildcardSet;
use controller_model::Mesh;

/// The mesh as one client is allowed to see it.
struct ClientView<'a> {
    cache: &'a ResourceCache,
    published: &'a MeshSnapshot,
    client: &'a ClientIdentity,
    scope: Scope,
}

impl<'a> ClientView<'a> {
    fn new(
        cache: &'a ResourceCache,
        published: &'a MeshSnapshot,
        client: &'a ClientIdentity,
    ) -> Self {
        Self {
            cache,
            published,
            client,
            scope: client.scope(&published.mesh),
        }
    }

    /// Returns the mesh, including the rollout if it covers the client.
    fn mesh(&self) -> &Mesh {
        self.scope.mesh(&self.published.mesh)
    }

    /// Returns the client's locality.
    fn locality(&self) -> Cow<'_, str> {
        workload_location(self.client.dialect, self.mesh(), &self.client.workload)
    }

    /// Returns the settings of the tracer in the client's listeners. Only a recent Envoy has one.
    fn envoy_tracing(&self) -> Option<WorkloadTracing> {
        if self.client.dialect != Dialect::Envoy || !self.client.supports_access_log {
            return None;
        }
        WorkloadTracing::new(self.mesh(), &self.client.workload).filter(|it| !it.is_native_only)
    }

    fn get(&self, kind: TypeUrl, name: &Arc<str>) -> Option<TranslatedResource> {
        let found = self.get_untraced(kind, name)?;
        if kind == TypeUrl::Listener
            && let Some(tracing) = self.envoy_tracing()
            && let Some(traced) = envoy::with_tracing(&found, &tracing)
        {
            return Some(traced);
        }
        Some(found)
    }

    /// Returns a resource without the client's tracer, which adds no links.
    fn get_untraced(&self, kind: TypeUrl, name: &Arc<str>) -> Option<TranslatedResource> {
        if names::owner(kind, name).is_some_and(|owner| !self.client.owns(self.mesh(), &owner)) {
            return None;
        }
        if let Some(resource) = GatewayResource::parse(kind, name)
            && !self.client.serves_gateway(self.mesh(), &resource.gateway)
        {
            return None;
        }
        // Only this client gets that resource, so it is not cached.
        if !self.client.supports_access_log
            && let Some(legacy) = envoy::legacy_resource(self.mesh(), kind, name)
        {
            return Some(legacy);
        }
        let locality = match kind {
            TypeUrl::Endpoints => self.locality(),
            // Locality affects only endpoints.
            _ => Cow::default(),
        };
        let context = ClientContext {
            namespace: &self.client.workload.namespace,
            locality: &locality,
        };
        self.cache
            .get_for(context, self.scope, self.published, kind, name)
    }
}

impl LinkSource for ClientView<'_> {
    fn links(&self, kind: TypeUrl, name: &Arc<str>) -> Arc<[ResourceRef]> {
        match kind {
            TypeUrl::Endpoints | TypeUrl::Secret => Arc::default(),
            _ => self
                .get_untraced(kind, name)
                .map(|found| found.links)
                .unwrap_or_default(),
        }
    }
}

/// The protocol's view of the mesh: resources that exist and that the subscriptions reach.
struct SubscribedView<'a> {
    view: ClientView<'a>,
    graph: &'a DependencyGraph,
    warming: &'a WarmingClusters,
    listeners_open: bool,
    /// Whether the client still uses routes from an earlier stream.
    old_routes: bool,
}

impl SubscribedView<'_> {
    fn is_native(&self) -> bool {
        self.view.client.dialect == Dialect::Native
    }
}

impl View for SubscribedView<'_> {
    fn get(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        self.view
            .get(kind, &name.into())
            .map(|found| found.resource)
    }

    fn covers(&self, kind: TypeUrl, name: &str, wildcard: bool) -> bool {
        let implied = wildcard || (kind == TypeUrl::Listener && self.is_native());
        implied && self.graph.contains(kind, name)
    }

    fn wildcard(&self, kind: TypeUrl) -> Vec<Arc<str>> {
        self.graph.names(kind).cloned().collect()
    }

    fn placeholder(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        match self.view.client.dialect {
            Dialect::Native | Dialect::Grpc => None,
            Dialect::Envoy => envoy::placeholder(kind, &name.into()),
        }
    }

    fn stage(&self, kind: TypeUrl, name: &str) -> u8 {
        match kind {
            TypeUrl::Extension => envoy::update_stage(self.view.mesh(), name),
            _ => 0,
        }
    }

    fn must_wait(&self, kind: TypeUrl, name: &str) -> bool {
        self.warming.delays(self.graph, kind, name)
    }

    /// If listeners are subscribed by name, nothing is reachable until they are known, and all of a
    /// reconnecting client's resources would appear unused.
    fn ready(&self, kind: TypeUrl) -> bool {
        !self.is_native()
            || self.listeners_open
            || matches!(kind, TypeUrl::Listener | TypeUrl::Secret)
    }

    /// Old routes may refer to clusters that are otherwise unreachable.
    fn may_remove(&self, kind: TypeUrl) -> bool {
        !self.old_routes || kind != TypeUrl::Cluster
    }
}

/// The state of one stream.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    client: ClientIdentity,
    server: Server,
    graph: DependencyGraph,
    /// The roots of the wildcard (`*`) subscription: the client's own set and the shared one.
    wildcards: [WildcardSet; 2],
    /// Whether the second set has only the Services of the workload's scope.
    is_scoped: bool,
    /// Empty unless the client is an Envoy.
    warming: WarmingClusters,
    published: Arc<MeshSnapshot>,
    /// The last snapshot whose changes have been examined or skipped. Never before `published`.
    examined: SnapshotPosition,
    acks: AckProgress,
    /// Whether the client is a native proxy that has resources from an earlier stream.
    is_resuming: bool,
}

impl Session {
    pub(crate) fn new(
        client: ClientIdentity,
        cache: &ResourceCache,
        published: Arc<MeshSnapshot>,
    ) -> Self {
        let mut session = Self {
            client,
            server: Server::new(),
            graph: DependencyGraph::default(),
            wildcards: Default::default(),
            is_scoped: false,
            warming: WarmingClusters::default(),
            examined: published.position(),
            published,
            acks: AckProgress::default(),
            is_resuming: false,
        };
        session.sync_wildcards(cache);
        session
    }

    /// Returns the client's identity.
    pub(crate) fn client(&self) -> &ClientIdentity {
        &self.client
    }

    pub(crate) fn dialect(&self) -> Dialect {
        self.client.dialect
    }

    /// Returns the mesh version that responses are built from.
    pub(crate) fn version(&self) -> MeshVersion {
        self.published.version
    }

    /// Returns the client's ACK progress.
    pub(crate) fn acks(&self) -> &AckProgress {
        &self.acks
    }

    /// Returns whether the client is a native proxy that receives no policies, because its workload
    /// exists but has no instance of this client. It may still serve with its last ones.
    pub(crate) fn lacks_instance(&self) -> bool {
        let (mesh, client) = (&self.published.mesh, &self.client);
        client.dialect == Dialect::Native
            && !client.owns(mesh, &client.workload)
            && client.has_workload_identity(mesh)
    }

    /// Returns the client's current NACK, if any, with its message.
    pub(crate) fn nack(&self) -> Option<String> {
        let (kind, name, message) = self.server.first_nack()?;
        Some(format!("{} {name}: {message}", kind.short()))
    }

    /// Returns the client's feature level, if it is lower than the mesh's.
    pub(crate) fn older_level(&self) -> Option<u32> {
        self.client.older_level(&self.published.mesh)
    }

    /// Returns the number of resources that the client has.
    pub(crate) fn resource_count(&self) -> usize {
        self.server.resource_count()
    }

    /// Returns the approximate memory use of the subscriptions and their dependencies, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.server.size() + self.graph.size()
    }

    /// Returns whether every response has been answered and no update is pending.
    pub(crate) fn is_idle(&self) -> bool {
        self.server.is_idle()
    }

    /// Handles a delta request.
    pub(crate) fn request(
        &mut self,
        cache: &ResourceCache,
        request: DeltaDiscoveryRequest,
    ) -> Result<Option<AckResult>, RequestError> {
        let has_prior_state = !request.initial_resource_versions.is_empty();
        self.is_resuming |= has_prior_state && self.client.dialect == Dialect::Native;
        let outcome = self.server.request(request)?;
        let Some(kind) = outcome.kind else {
            return Ok(None);
        };
        let view = ClientView::new(cache, &self.published, &self.client);
        let mut affected = Vec::new();
        for name in outcome.subscribed {
            self.graph.add(&(kind, name), &view, &mut affected);
        }
        for name in outcome.unsubscribed {
            self.graph.release(&(kind, name), &mut affected);
        }
        affected
            .iter()
            .for_each(|(kind, name)| self.server.changed(*kind, name));
        if let Some(verdict) = &outcome.verdict {
            self.acks.record_verdict(kind, verdict);
        }
        Ok(outcome.verdict)
    }

    /// Returns the last snapshot whose changes have been examined or skipped.
    pub(super) fn examined(&self) -> SnapshotPosition {
        self.examined
    }

    /// Returns the changes that may affect the client.
    pub(super) fn interest(&self) -> Interest {
        if self.is_scoped {
            return Interest::scoped(&self.client.workload, self.graph.all());
        }
        Interest::new(self.client.dialect, &self.client.workload, self.graph.all())
    }

    /// Returns a number that changes whenever [`Self::interest`] may.
    pub(super) fn interest_revision(&self) -> u64 {
        self.graph.revision() * 2 + u64::from(self.is_scoped)
    }

    /// Skips the changes up to `position`, none of which affects the client.
    pub(super) fn skip_to(&mut self, position: SnapshotPosition) {
        if position.sequence > self.examined.sequence {
            self.examined = position;
            self.acks.record_idle(&self.server, position.mesh_index);
        }
    }

    /// Advances to a newer snapshot.
    pub(crate) fn advance(&mut self, cache: &ResourceCache, published: Arc<MeshSnapshot>) {
        let examined = std::mem::replace(&mut self.examined, published.position());
        let previous = std::mem::replace(&mut self.published, published);
        let (dialect, workload) = (self.client.dialect, &self.client.workload);
        let changes = self
            .published
            .changes_since(examined.sequence)
            .and_then(|sets| {
                let changes = sets.map(|set| set.affected_names(dialect, workload));
                changes.collect::<Option<Vec<_>>>()
            });
        let (links, is_workload_affected): (Vec<ResourceRef>, bool) = match changes {
            Some(changes) => {
                let links = changes.iter().flat_map(|item| self.graph.affected_by(item));
                (
                    links.collect(),
                    changes.iter().any(|item| item.includes_workload()),
                )
            }
            None => (self.graph.all().collect(), true),
        };
        let view = ClientView::new(cache, &self.published, &self.client);
        let mut affected = Vec::new();
        links
            .iter()
            .for_each(|link| self.graph.refresh(link, &view, &mut affected));
        for (kind, name) in links.iter().chain(&affected) {
            self.server.changed(*kind, name);
        }
        if dialect == Dialect::Envoy {
            self.warming.add(&affected);
        }
        let before = ClientView::new(cache, &previous, &self.client);
        if is_workload_affected && view.envoy_tracing() != before.envoy_tracing() {
            for name in self.graph.names(TypeUrl::Listener) {
                self.server.changed(TypeUrl::Listener, name);
            }
        }
        if is_workload_affected && view.locality() != before.locality() {
            for name in self.graph.names(TypeUrl::Endpoints) {
                self.server.changed(TypeUrl::Endpoints, name);
            }
        }
        self.sync_wildcards(cache);
    }

    /// Updates the dependency graph with the client's current wildcard resources.
    fn sync_wildcards(&mut self, cache: &ResourceCache) {
        if self.client.dialect != Dialect::Envoy {
            return;
        }
        let view = ClientView::new(cache, &self.published, &self.client);
        let (mesh, workload) = (view.mesh(), &self.client.workload);
        let own_roots = envoy::workload_listeners(mesh, workload);
        let services = if let Some(scope) = mesh.scope_of(workload) {
            self.is_scoped = true;
            Arc::new(envoy::scoped_resources(mesh, &scope))
        } else if self.is_scoped && mesh.instance(workload).is_none() {
            // A deleted pod may still drain, and has too little memory for the whole mesh.
            self.wildcards[1].clone()
        } else {
            self.is_scoped = false;
            self.published.wildcards(view.scope)
        };
        let new = [Arc::new(own_roots), services];
        let old = std::mem::replace(&mut self.wildcards, new);
        let both = self.wildcards.iter().zip(&old);
        let differing = both.filter(|(new, old)| !Arc::ptr_eq(new, old));
        let mut affected = Vec::new();
        for link in differing.clone().flat_map(|(new, old)| new.difference(old)) {
            self.graph.add(link, &view, &mut affected);
        }
        for link in differing.flat_map(|(new, old)| old.difference(new)) {
            self.graph.release(link, &mut affected);
        }
        for (kind, name) in &affected {
            self.server.changed(*kind, name);
        }
        self.warming.add(&affected);
    }

    /// Returns whether routes may be waiting for clusters that the client cannot use yet.
    pub(crate) fn is_warming(&self) -> bool {
        !self.warming.is_empty()
    }

    /// Releases the routes that wait for clusters.
    pub(crate) fn stop_warming(&mut self) {
        self.warming.clear();
    }

    /// Returns the next response that may be sent.
    pub(crate) fn next(&mut self, cache: &ResourceCache) -> Option<Response> {
        let client_view = ClientView::new(cache, &self.published, &self.client);
        let exists = |(kind, name): &ResourceRef| client_view.get(*kind, name).is_some();
        self.warming.update(&self.server, &self.graph, exists);
        let subscribed = SubscribedView {
            view: client_view,
            graph: &self.graph,
            warming: &self.warming,
            listeners_open: self.server.is_open(TypeUrl::Listener),
            // A proxy subscribes to routes last.
            old_routes: self.is_resuming && !self.server.is_open(TypeUrl::Route),
        };
        let response = self.server.next(&subscribed);
        self.track_progress(response.as_ref());
        response
    }

    /// Records a response being sent, or that there is nothing to send.
    fn track_progress(&mut self, response: Option<&Response>) {
        let index = self.published.version.index;
        match response {
            Some(response) => self.acks.record_sent(response, &self.server, index),
            None => self.acks.record_idle(&self.server, index),
        }
    }

    /// Returns an empty listener response as a heartbeat, if the client is native and none is in
    /// flight.
    pub(crate) fn heartbeat(&mut self) -> Option<Response> {
        if self.client.dialect != Dialect::Native {
            return None;
        }
        self.server.heartbeat(TypeUrl::Listener)
    }
}

mod acks;
mod warming;
mod preview;
mod sotw;
mod csds;

pub(crate) use acks::AckProgress;
pub(crate) use preview::{CachedSnapshot, ResourceUpdate};
use warming::WarmingClusters;

#[cfg(test)]
mod tests;
