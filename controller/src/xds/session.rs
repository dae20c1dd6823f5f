//! One stream's state: its half of the conversation, what its subscriptions reach, and where it stands in the mesh's
//! history. Pure: no clock, no IO.

use std::borrow::Cow;
use std::sync::Arc;

use xds_api::delta::{Refusal, Response, Server, Verdict, View};
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::mesh_version::MeshVersion;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::cache::{Cache, Published};
use super::dependencies::{Links, Reach};
use super::names;
use super::scope::{Client, Dialect, Own, Scope};
use super::translate::{Link, Translated, envoy, identity, place};
use super::wildcard::Roots;
use crate::model::{Mesh, Name};

/// The mesh as one client may see it.
struct Sight<'a> {
    cache: &'a Cache,
    published: &'a Published,
    own: &'a Own,
    scope: Scope,
}

impl<'a> Sight<'a> {
    fn new(cache: &'a Cache, published: &'a Published, own: &'a Own) -> Self {
        Self {
            cache,
            published,
            own,
            scope: own.scope(&published.mesh),
        }
    }

    /// The mesh with what is rolled out to the client.
    fn mesh(&self) -> &Mesh {
        self.scope.mesh(&self.published.mesh)
    }

    /// Where the client is.
    fn place(&self) -> Cow<'_, str> {
        place(self.mesh(), &self.own.workload)
    }

    fn get(&self, kind: TypeUrl, name: &Arc<str>) -> Option<Translated> {
        if names::owner(kind, name).is_some_and(|owner| !self.is_own(&owner)) {
            return None;
        }
        // Nobody else gets that listener, so it needs no place in the cache.
        if kind == TypeUrl::Listener
            && !self.own.logs
            && let Some(inbound) = envoy::unlogged(self.mesh(), name)
        {
            return Some(inbound);
        }
        let place = match kind {
            TypeUrl::Endpoints => self.place(),
            // It decides on nothing else.
            _ => Cow::default(),
        };
        let client = Client {
            namespace: &self.own.workload.namespace,
            place: &place,
        };
        self.cache
            .get_for(client, self.scope, self.published, kind, name)
    }

    /// What is a workload's own is for the workload alone: for the certificate that it must have, under its own name.
    fn is_own(&self, owner: &Name) -> bool {
        let workload = &self.own.workload;
        owner == workload && identity(self.mesh(), workload).as_ref() == Some(&self.own.identity)
    }
}

impl Links for Sight<'_> {
    fn links(&self, kind: TypeUrl, name: &Arc<str>) -> Arc<[Link]> {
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
struct Reached<'a> {
    sight: Sight<'a>,
    reach: &'a Reach,
    listeners_open: bool,
    /// The client goes by routes that it has from an earlier stream.
    old_routes: bool,
}

impl Reached<'_> {
    fn is_native(&self) -> bool {
        self.sight.own.dialect == Dialect::Native
    }
}

impl View for Reached<'_> {
    fn get(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        self.sight
            .get(kind, &name.into())
            .map(|found| found.resource)
    }

    fn covers(&self, kind: TypeUrl, name: &str, wildcard: bool) -> bool {
        let implied = wildcard || (kind == TypeUrl::Listener && self.is_native());
        implied && self.reach.contains(kind, name)
    }

    fn wildcard(&self, kind: TypeUrl) -> Vec<Arc<str>> {
        self.reach.names(kind).cloned().collect()
    }

    fn placeholder(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        match self.sight.own.dialect {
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
    own: Own,
    server: Server,
    reach: Reach,
    /// Where the reach begins without having been asked for: what `*` leads to. The client's own, and everybody's.
    roots: [Roots; 2],
    published: Arc<Published>,
    answers: Answers,
    /// The client is a proxy that came with resources from an earlier stream.
    returns: bool,
}

impl Session {
    pub(crate) fn new(own: Own, cache: &Cache, published: Arc<Published>) -> Self {
        let mut session = Self {
            own,
            server: Server::new(),
            reach: Reach::default(),
            roots: Default::default(),
            published,
            answers: Answers::default(),
            returns: false,
        };
        session.root(cache);
        session
    }

    /// Who the client is.
    pub(crate) fn own(&self) -> &Own {
        &self.own
    }

    /// How the mesh is told to the client.
    pub(crate) fn dialect(&self) -> Dialect {
        self.own.dialect
    }

    /// The state of the mesh that responses are made from now.
    pub(crate) fn version(&self) -> MeshVersion {
        self.published.version
    }

    /// How far the client has answered what it was sent.
    pub(crate) fn answers(&self) -> &Answers {
        &self.answers
    }

    /// What the client refuses of what it holds, in its words.
    pub(crate) fn nack(&self) -> Option<String> {
        let (kind, name, words) = self.server.refusal()?;
        Some(format!("{} {name}: {words}", kind.short()))
    }

    /// The feature level in whose words the client is told everything, where the mesh's is a later one.
    pub(crate) fn older(&self) -> Option<u32> {
        self.own.older(&self.published.mesh)
    }

    /// How many resources the client holds.
    pub(crate) fn held(&self) -> usize {
        self.server.held()
    }

    /// About how many bytes it takes to know what the client has asked for, and what that leads to.
    pub(crate) fn size(&self) -> usize {
        self.server.size() + self.reach.size()
    }

    /// Whether every response was answered and nothing is due.
    pub(crate) fn is_idle(&self) -> bool {
        self.server.is_idle()
    }

    /// Takes a request.
    pub(crate) fn request(
        &mut self,
        cache: &Cache,
        request: DeltaDiscoveryRequest,
    ) -> Result<Option<Verdict>, Refusal> {
        let brings_any = !request.initial_resource_versions.is_empty();
        self.returns |= brings_any && self.own.dialect == Dialect::Native;
        let taken = self.server.request(request)?;
        let Some(kind) = taken.kind else {
            return Ok(None);
        };
        let sight = Sight::new(cache, &self.published, &self.own);
        let mut moved = Vec::new();
        for name in taken.subscribed {
            self.reach.add(&(kind, name), &sight, &mut moved);
        }
        for name in taken.unsubscribed {
            self.reach.drop(&(kind, name), &mut moved);
        }
        moved
            .iter()
            .for_each(|(kind, name)| self.server.changed(*kind, name));
        if let Some(verdict) = &taken.verdict {
            self.answers.judged(kind, verdict);
        }
        Ok(taken.verdict)
    }

    /// Moves on to a newer state of the mesh.
    pub(crate) fn advance(&mut self, cache: &Cache, published: Arc<Published>) {
        let older = std::mem::replace(&mut self.published, published);
        let (dialect, workload) = (self.own.dialect, &self.own.workload);
        let concerns = self.published.since(older.sequence).and_then(|traces| {
            let concerns = traces.map(|trace| trace.concern(dialect, workload));
            concerns.collect::<Option<Vec<_>>>()
        });
        let (links, may_move): (Vec<Link>, bool) = match concerns {
            Some(concerns) => {
                let names = concerns.iter().flat_map(|one| one.names());
                let links = names.flat_map(|one| self.reach.of_names(one));
                (links.collect(), concerns.iter().any(|one| one.is_own()))
            }
            None => (self.reach.all(), true),
        };
        let sight = Sight::new(cache, &self.published, &self.own);
        let mut moved = Vec::new();
        links
            .iter()
            .for_each(|link| self.reach.refresh(link, &sight, &mut moved));
        for (kind, name) in links.iter().chain(&moved) {
            self.server.changed(*kind, name);
        }
        if may_move && sight.place() != Sight::new(cache, &older, &self.own).place() {
            for name in self.reach.names(TypeUrl::Endpoints) {
                self.server.changed(TypeUrl::Endpoints, name);
            }
        }
        self.root(cache);
    }

    /// Begins the reach where the mesh says that it begins for this client.
    fn root(&mut self, cache: &Cache) {
        if self.own.dialect != Dialect::Envoy {
            return;
        }
        let sight = Sight::new(cache, &self.published, &self.own);
        let own = envoy::own_roots(sight.mesh(), &self.own.workload);
        let new = [Arc::new(own), self.published.roots(sight.scope)];
        let old = std::mem::replace(&mut self.roots, new);
        let both = self.roots.iter().zip(&old);
        let changed = both.filter(|(new, old)| !Arc::ptr_eq(new, old));
        let mut moved = Vec::new();
        for link in changed.clone().flat_map(|(new, old)| new.difference(old)) {
            self.reach.add(link, &sight, &mut moved);
        }
        for link in changed.flat_map(|(new, old)| old.difference(new)) {
            self.reach.drop(link, &mut moved);
        }
        for (kind, name) in &moved {
            self.server.changed(*kind, name);
        }
    }

    /// The next response that may go out now.
    pub(crate) fn next(&mut self, cache: &Cache) -> Option<Response> {
        let sight = Sight::new(cache, &self.published, &self.own);
        let view = Reached {
            sight,
            reach: &self.reach,
            listeners_open: self.server.is_open(TypeUrl::Listener),
            // A proxy asks for routes last.
            old_routes: self.returns && !self.server.is_open(TypeUrl::Route),
        };
        let response = self.server.next(&view);
        self.follow(response.as_ref());
        response
    }

    /// Notes what goes out, or that nothing does any more.
    fn follow(&mut self, response: Option<&Response>) {
        let index = self.published.version.index;
        match response {
            Some(response) => self.answers.sent(response, &self.server, index),
            None => self.answers.waiting(&self.server, index),
        }
    }

    /// An empty listener response, where none is under way and the client knows what it means.
    pub(crate) fn beat(&mut self) -> Option<Response> {
        if self.own.dialect != Dialect::Native {
            return None;
        }
        self.server.beat(TypeUrl::Listener)
    }
}

mod acks;
mod preview;
mod sotw;
mod csds;

pub(crate) use acks::Answers;
pub(crate) use preview::{Moment, Sent};

#[cfg(test)]
mod tests;
