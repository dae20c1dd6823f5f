//! Decides when a Gateway and each of its shards take effect. Pure: no clock, no IO.
//!
//! A new version waits until its clusters have endpoints and its keys are present. The previous
//! version serves meanwhile. Resource types do not wait for each other, so a new version may also
//! arrive just before a cluster or the routes of a new listener. Those may not exist at all, so the
//! version waits for them only during a grace period.

use super::backup::KeyBackup;
use super::keys::{KeyStore, LoadedKey};
use crate::xds::publish::{Key, SnapshotBuilder};
use proxy_rules::snapshot::{Gateway, GatewaySnapshot, ListenerProtocol, Shard, Snapshot};
use proxy_rules::translate::ResourceValue;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use xds_api::gateway::{SHARDS, listener_name};
use xds_api::type_url::TypeUrl;

/// A version that has been received but not published.
#[derive(Debug)]
struct Candidate<T> {
    value: Arc<T>,
    is_grace_over: bool,
}

impl<T> Candidate<T> {
    fn new(value: &Arc<T>) -> Self {
        Self {
            value: Arc::clone(value),
            is_grace_over: false,
        }
    }
}

/// The received and the published resources of the Gateway that this proxy serves.
#[derive(Debug)]
pub(in crate::xds) struct GatewayState {
    /// The name of the LDS resource.
    name: Arc<str>,
    published: Option<Arc<Gateway>>,
    candidate: Option<Candidate<Gateway>>,
    /// The last complete version of each shard.
    shards: Vec<Option<Arc<Shard>>>,
    shard_candidates: BTreeMap<usize, Candidate<Shard>>,
    keys: KeyStore,
    /// The problems with the keys of `published`.
    key_error: Option<String>,
    /// The reason why `candidate` is not published.
    delay_reason: Option<String>,
    /// Whether the next update may publish the part of `candidate` that needs no keys.
    may_omit_keys: bool,
    /// Whether this process has ACKed the newest version of the Gateway.
    is_acknowledged: bool,
}

impl GatewayState {
    pub(in crate::xds) fn new(namespace: &str, gateway: &str) -> Self {
        Self {
            name: listener_name(namespace, gateway).into(),
            published: None,
            candidate: None,
            shards: vec![None; usize::from(SHARDS)],
            shard_candidates: BTreeMap::new(),
            keys: KeyStore::default(),
            key_error: None,
            delay_reason: None,
            may_omit_keys: false,
            is_acknowledged: false,
        }
    }

    /// Returns the name of the LDS resource.
    pub(in crate::xds) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns whether a resource is the Gateway or one of its shards.
    pub(in crate::xds) fn owns(&self, kind: TypeUrl, name: &str) -> bool {
        (kind == TypeUrl::Listener && *self.name == *name)
            || (kind == TypeUrl::Route && self.shard_index(name).is_some())
    }

    fn shard_index(&self, name: &str) -> Option<usize> {
        let number = name.strip_prefix(&*self.name)?.strip_prefix('/')?;
        let index: usize = number.parse().ok()?;
        (index < self.shards.len()).then_some(index)
    }

    /// Returns the newest version of the Gateway, published or not.
    pub(super) fn latest(&self) -> Option<&Arc<Gateway>> {
        let candidate = self.candidate.as_ref().map(|it| &it.value);
        candidate.or(self.published.as_ref())
    }

    /// Returns why the newest version of the Gateway is not published, if it is not.
    pub(in crate::xds) fn delay_reason(&self) -> Option<&str> {
        self.delay_reason.as_deref()
    }

    /// Returns whether the newest version of the Gateway is ACKed, and therefore served.
    pub(in crate::xds) fn is_acknowledged(&self) -> bool {
        self.is_acknowledged
    }

    pub(super) fn acknowledge(&mut self) {
        self.is_acknowledged = true;
    }

    /// Returns the problems with the keys of the published Gateway.
    pub(super) fn key_error(&self) -> Option<&str> {
        self.key_error.as_deref()
    }

    /// Returns whether the newest version of a shard is incomplete.
    pub(super) fn has_delayed_shards(&self) -> bool {
        !self.shard_candidates.is_empty()
    }

    /// Returns the IDs of the keys to fetch.
    pub(super) fn missing_keys(&self) -> BTreeSet<&str> {
        let certificates = self.candidate.iter().flat_map(|it| it.value.certificates());
        let missing = certificates.filter(|it| !self.keys.contains(it));
        missing.map(|it| &*it.key_id).collect()
    }

    pub(super) fn add_keys(&mut self, keys: Vec<LoadedKey>) {
        self.keys.extend(keys);
    }

    /// Adds the keys that the previous process has left.
    pub(in crate::xds) fn inherit_keys(&mut self, backup: &KeyBackup) {
        self.add_keys(backup.load());
    }

    /// Removes the keys that the newest version of the Gateway does not use from `backup`.
    pub(in crate::xds) fn retain_used_keys(&self, backup: &KeyBackup) {
        let certificates = self.latest().into_iter().flat_map(|it| it.certificates());
        let used: HashSet<&str> = certificates.map(|it| &*it.key_id).collect();
        backup.retain(|id| used.contains(id));
    }

    /// Returns whether the end of the grace period may let a version be published.
    pub(super) fn is_in_grace(&self) -> bool {
        self.candidate.iter().any(|it| !it.is_grace_over)
            || self.shard_candidates.values().any(|it| !it.is_grace_over)
    }

    /// Ends the grace period of all versions that have been received.
    pub(in crate::xds) fn end_grace(&mut self) {
        if let Some(candidate) = &mut self.candidate {
            candidate.is_grace_over = true;
        }
        for candidate in self.shard_candidates.values_mut() {
            candidate.is_grace_over = true;
        }
    }

    /// Serves what the disk cache allows. Nothing else is in transit, and keys need a controller.
    pub(in crate::xds) fn start_from_cache(&mut self) {
        self.end_grace();
        self.may_omit_keys = true;
    }

    /// Updates `next.gateway` after these resources changed. Visits only unpublished versions.
    pub(in crate::xds) fn update(
        &mut self,
        source: &SnapshotBuilder<'_>,
        changed: &[Key],
        next: &mut Snapshot,
    ) {
        for key in changed {
            self.receive(key, source.value(key));
        }
        let has_new_shards = self.publish_shards(source, next);
        let has_new_gateway = self.publish_gateway(source, next);
        let Some(gateway) = self.published.clone() else {
            next.gateway = None;
            return;
        };
        if has_new_shards || has_new_gateway {
            let shards: Option<Vec<Arc<Shard>>> = self.shards.iter().cloned().collect();
            if let Some(shards) = shards {
                next.gateway = Some(Arc::new(GatewaySnapshot { gateway, shards }));
            }
        }
    }

    fn receive(&mut self, (kind, name): &Key, value: Option<&ResourceValue>) {
        if !self.owns(*kind, name) {
            return;
        }
        if *kind == TypeUrl::Listener {
            self.is_acknowledged = false;
        }
        match (value, self.shard_index(name)) {
            (Some(ResourceValue::Gateway(gateway)), _) => {
                if !is_same(self.latest(), gateway) {
                    self.candidate = Some(Candidate::new(gateway));
                    self.keys.retain_used(Some(&**gateway));
                }
            }
            (Some(ResourceValue::Shard(shard)), Some(index)) => {
                if !is_same(self.shards[index].as_ref(), shard) {
                    self.shard_candidates.insert(index, Candidate::new(shard));
                }
            }
            (_, Some(index)) => {
                self.shard_candidates.remove(&index);
                self.shards[index] = None;
            }
            (_, None) => {
                (self.published, self.candidate) = (None, None);
                (self.key_error, self.delay_reason) = (None, None);
                self.keys.retain_used(None);
            }
        }
    }

    /// Publishes the complete shards. Returns whether there were any. All wait for one that has
    /// policies, because a protected rule may have moved there, or may cover a new rule of another.
    fn publish_shards(&mut self, source: &SnapshotBuilder<'_>, next: &Snapshot) -> bool {
        let mut complete = Vec::new();
        for (index, candidate) in &self.shard_candidates {
            let slot = &self.shards[*index];
            let is_complete = candidate.value.clusters.iter().all(|cluster| {
                let is_known = |old: &Arc<Shard>| old.clusters.binary_search(cluster).is_ok();
                let may_be_absent = candidate.is_grace_over || slot.iter().any(is_known);
                is_resolved(cluster, may_be_absent, source, next)
            });
            if is_complete {
                complete.push(*index);
            } else if candidate.value.has_policies() {
                return false;
            }
        }
        for index in &complete {
            self.shards[*index] = self.shard_candidates.remove(index).map(|it| it.value);
        }
        !complete.is_empty()
    }

    /// Publishes the Gateway if a new version is complete. Returns whether it did.
    fn publish_gateway(&mut self, source: &SnapshotBuilder<'_>, next: &Snapshot) -> bool {
        let may_omit_keys = std::mem::take(&mut self.may_omit_keys);
        let Some(candidate) = &self.candidate else {
            return false;
        };
        let missing = self.find_missing(candidate, source, next);
        let may_publish_part = may_omit_keys && missing.is_none();
        self.delay_reason = self.find_missing_key(&candidate.value).or(missing);
        if self.delay_reason.is_some() {
            if may_publish_part {
                self.published = Some(Arc::new(candidate.value.without_keys()));
            }
            return may_publish_part;
        }
        let gateway = Arc::clone(&candidate.value);
        self.key_error = self.keys.attach(&gateway, self.published.as_deref());
        (self.published, self.candidate) = (Some(gateway), None);
        true
    }

    fn find_missing_key(&self, gateway: &Gateway) -> Option<String> {
        let certificate = gateway.certificates().find(|it| !self.keys.contains(it))?;
        let secret = &certificate.secret;
        Some(format!("the private key of the Secret {secret}"))
    }

    /// Describes the first dependency of a Gateway, other than a key, that has not arrived.
    fn find_missing(
        &self,
        candidate: &Candidate<Gateway>,
        source: &SnapshotBuilder<'_>,
        next: &Snapshot,
    ) -> Option<String> {
        let gateway = &candidate.value;
        let routes = gateway.listeners().flat_map(|it| &it.routes);
        let backends = routes.flat_map(|route| &route.backends);
        let routed = backends.flat_map(|it| &it.backends).map(|it| &it.cluster);
        let exported = gateway
            .listeners()
            .flat_map(|it| it.exported_clusters.values());
        let mut clusters = routed.chain(exported);
        let may_be_absent = candidate.is_grace_over;
        if let Some(cluster) = clusters.find(|it| !is_resolved(it, may_be_absent, source, next)) {
            return Some(format!("the endpoints of {cluster}"));
        }
        let lacks_routes = self.shards.iter().any(Option::is_none)
            || (!candidate.is_grace_over && self.awaits_new_routes(gateway));
        lacks_routes.then(|| "the HTTP routes".to_owned())
    }

    /// Returns whether `gateway` adds HTTP listeners that no shard mentions yet. Without their
    /// routes, they would respond with 404 to hosts that another listener has served so far.
    fn awaits_new_routes(&self, gateway: &Gateway) -> bool {
        let Some(published) = &self.published else {
            return false;
        };
        let known: HashSet<&str> = published.listeners().map(|it| &*it.id).collect();
        let http = [ListenerProtocol::Http, ListenerProtocol::Https];
        let listeners = gateway.listeners().filter(|it| http.contains(&it.protocol));
        let ids = listeners.map(|it| &*it.id);
        let added: HashSet<&str> = ids.filter(|id| !known.contains(id)).collect();
        let mut mentioned = self.shards.iter().flatten().flat_map(|it| &it.listeners);
        !added.is_empty() && !mentioned.any(|id| added.contains(&**id))
    }
}

fn is_same<T>(current: Option<&Arc<T>>, received: &Arc<T>) -> bool {
    current.is_some_and(|current| Arc::ptr_eq(current, received))
}

/// Returns whether there is nothing to wait for. A rejected cluster fails only its own requests,
/// and must not hold back the other routes of a shard.
fn is_resolved(
    cluster: &Arc<str>,
    may_be_absent: bool,
    source: &SnapshotBuilder<'_>,
    next: &Snapshot,
) -> bool {
    let is_rejected = |kind: TypeUrl| source.rejected.contains(&(kind, Arc::clone(cluster)));
    if next.clusters.contains_key(cluster) {
        next.endpoints.contains_key(cluster) || is_rejected(TypeUrl::Endpoints)
    } else {
        may_be_absent || is_rejected(TypeUrl::Cluster)
    }
}
