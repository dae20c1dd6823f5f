//! One stream's state: its half of the conversation, what its subscriptions reach, and where it stands in the mesh's
//! history. Pure: no clock, no IO.

use std::borrow::Cow;
use std::sync::Arc;

use xds_api::delta::{Refusal, Response, Server, Verdict, View};
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::mesh_version::MeshVersion;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::cache::{MeshSnapshot, ResourceCache};
use super::dependencies::{DependencyGraph, LinkSource};
use super::names;
use super::scope::{ClientContext, ClientIdentity, Dialect, Scope};
use super::translate::{ResourceRef, TranslatedResource, envoy, identity, workload_location};
use super::wildcard::WildcardSet;
use crate::model::{Mesh, Name};

/// The mesh as one client may see it.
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

    /// The mesh with what is rolled out to the client.
    fn mesh(&self) -> &Mesh {
        self.scope.mesh(&self.published.mesh)
    }

    /// Where the client is.
    fn locality(&self) -> Cow<'_, str> {
        workload_location(self.mesh(), &self.client.workload)
    }

    fn get(&self, kind: TypeUrl, name: &Arc<str>) -> Option<TranslatedResource> {
        if names::owner(kind, name).is_some_and(|owner| !self.is_owner(&owner)) {
            return None;
        }
        // Nobody else gets that listener, so it needs no place in the cache.
        if kind == TypeUrl::Listener
            && !self.client.supports_access_log
            && let Some(inbound) = envoy::legacy_inbound(self.mesh(), name)
        {
            return Some(inbound);
        }
        let locality = match kind {
            TypeUrl::Endpoints => self.locality(),
            // It decides on nothing else.
            _ => Cow::default(),
        };
        let context = ClientContext {
            namespace: &self.client.workload.namespace,
            locality: &locality,
        };
        self.cache
            .get_for(context, self.scope, self.published, kind, name)
    }

    /// What is a workload's own is for the workload alone: for the certificate that it must have, under its own name.
    fn is_owner(&self, owner: &Name) -> bool {
        let workload = &self.client.workload;
        owner == workload && identity(self.mesh(), workload).as_ref() == Some(&self.client.identity)
    }
}

impl LinkSource for ClientView<'_> {
    fn links(&self, kind: TypeUrl, name: &Arc<str>) -> Arc<[ResourceRef]> {
        match kind {
            TypeUrl::Endpoints | TypeUrl::Secret => Arc::default(),
            _ => self
                .get(kind, name)
                .map(|found| found.links)
                .unwrap_or_default(),
        }
    }
}

/// What the conversation asks: names that exist and are reached.
struct SubscribedView<'a> {
    view: ClientView<'a>,
    graph: &'a DependencyGraph,
    listeners_open: bool,
    /// The client goes by routes that it has from an earlier stream.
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

    /// Where listeners are asked for by name, nothing is reached until they are known, and all that a returning client holds would look superfluous.
    fn ready(&self, kind: TypeUrl) -> bool {
        !self.is_native()
            || self.listeners_open
            || matches!(kind, TypeUrl::Listener | TypeUrl::Secret)
    }

    /// Those routes may lead to clusters that nothing leads to any more.
    fn may_remove(&self, kind: TypeUrl) -> bool {
        !self.old_routes || kind != TypeUrl::Cluster
    }
}

/// One stream.
#[derive(Debug, Clone)]
pub(crate) struct Session {
    client: ClientIdentity,
    server: Server,
    graph: DependencyGraph,
    /// Where the reach begins without having been asked for: what `*` leads to. The client's own, and everybody's.
    wildcards: [WildcardSet; 2],
    published: Arc<MeshSnapshot>,
    acks: AckProgress,
    /// The client is a proxy that came with resources from an earlier stream.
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
            published,
            acks: AckProgress::default(),
            is_resuming: false,
        };
        session.sync_wildcards(cache);
        session
    }

    /// Who the client is.
    pub(crate) fn client(&self) -> &ClientIdentity {
        &self.client
    }

    /// How the mesh is told to the client.
    pub(crate) fn dialect(&self) -> Dialect {
        self.client.dialect
    }

    /// The state of the mesh that responses are made from now.
    pub(crate) fn version(&self) -> MeshVersion {
        self.published.version
    }

    /// How far the client has answered what it was sent.
    pub(crate) fn acks(&self) -> &AckProgress {
        &self.acks
    }

    /// What the client refuses of what it holds, in its words.
    pub(crate) fn nack(&self) -> Option<String> {
        let (kind, name, message) = self.server.refusal()?;
        Some(format!("{} {name}: {message}", kind.short()))
    }

    /// The feature level in whose words the client is told everything, where the mesh's is a later one.
    pub(crate) fn older_level(&self) -> Option<u32> {
        self.client.older_level(&self.published.mesh)
    }

    /// How many resources the client holds.
    pub(crate) fn resource_count(&self) -> usize {
        self.server.held()
    }

    /// About how many bytes it takes to know what the client has asked for, and what that leads to.
    pub(crate) fn size(&self) -> usize {
        self.server.size() + self.graph.size()
    }

    /// Whether every response was answered and nothing is due.
    pub(crate) fn is_idle(&self) -> bool {
        self.server.is_idle()
    }

    /// Takes a request.
    pub(crate) fn request(
        &mut self,
        cache: &ResourceCache,
        request: DeltaDiscoveryRequest,
    ) -> Result<Option<Verdict>, Refusal> {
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

    /// Moves on to a newer state of the mesh.
    pub(crate) fn advance(&mut self, cache: &ResourceCache, published: Arc<MeshSnapshot>) {
        let previous = std::mem::replace(&mut self.published, published);
        let (dialect, workload) = (self.client.dialect, &self.client.workload);
        let changes = self
            .published
            .changes_since(previous.sequence)
            .and_then(|sets| {
                let changes = sets.map(|set| set.affected_names(dialect, workload));
                changes.collect::<Option<Vec<_>>>()
            });
        let (links, may_relocate): (Vec<ResourceRef>, bool) = match changes {
            Some(changes) => {
                let names = changes.iter().flat_map(|item| item.names());
                let links = names.flat_map(|item| self.graph.matching(item));
                (
                    links.collect(),
                    changes.iter().any(|item| item.includes_workload()),
                )
            }
            None => (self.graph.all(), true),
        };
        let view = ClientView::new(cache, &self.published, &self.client);
        let mut affected = Vec::new();
        links
            .iter()
            .for_each(|link| self.graph.refresh(link, &view, &mut affected));
        for (kind, name) in links.iter().chain(&affected) {
            self.server.changed(*kind, name);
        }
        if may_relocate
            && view.locality() != ClientView::new(cache, &previous, &self.client).locality()
        {
            for name in self.graph.names(TypeUrl::Endpoints) {
                self.server.changed(TypeUrl::Endpoints, name);
            }
        }
        self.sync_wildcards(cache);
    }

    /// Begins the reach where the mesh says that it begins for this client.
    fn sync_wildcards(&mut self, cache: &ResourceCache) {
        if self.client.dialect != Dialect::Envoy {
            return;
        }
        let view = ClientView::new(cache, &self.published, &self.client);
        let own_roots = envoy::workload_listeners(view.mesh(), &self.client.workload);
        let new = [Arc::new(own_roots), self.published.wildcards(view.scope)];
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
    }

    /// The next response that may go out now.
    pub(crate) fn next(&mut self, cache: &ResourceCache) -> Option<Response> {
        let client_view = ClientView::new(cache, &self.published, &self.client);
        let subscribed = SubscribedView {
            view: client_view,
            graph: &self.graph,
            listeners_open: self.server.is_open(TypeUrl::Listener),
            // A proxy asks for routes last.
            old_routes: self.is_resuming && !self.server.is_open(TypeUrl::Route),
        };
        let response = self.server.next(&subscribed);
        self.track_progress(response.as_ref());
        response
    }

    /// Notes what goes out, or that nothing does any more.
    fn track_progress(&mut self, response: Option<&Response>) {
        let index = self.published.version.index;
        match response {
            Some(response) => self.acks.record_sent(response, &self.server, index),
            None => self.acks.record_idle(&self.server, index),
        }
    }

    /// An empty listener response, where none is under way and the client knows what it means.
    pub(crate) fn heartbeat(&mut self) -> Option<Response> {
        if self.client.dialect != Dialect::Native {
            return None;
        }
        self.server.beat(TypeUrl::Listener)
    }
}

mod acks;
mod preview;
mod sotw;
mod csds;

pub(crate) use acks::AckProgress;
pub(crate) use preview::{CachedSnapshot, ResourceUpdate};

#[cfg(test)]
mod tests;
