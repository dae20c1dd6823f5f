//! Change previews (dry runs). Each stream computes its updates on a copy of its session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1 as api;
use xds_api::resource::Resource;

use super::XdsShared;
use super::query::{StreamContext, StreamQuery};
use crate::cache::{MeshSnapshot, ResourceCache};
use crate::interest::{ChangeReach, StreamId};
use crate::scope::Dialect;
use crate::session::{CachedSnapshot, ResourceUpdate};
use controller_core::consensus::accepted;
use controller_model::{Command, State};

/// How long to wait for the requested index to be published, which normally takes 10 ms.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Limit on the before and after bodies in one response. Further resources are only named.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Asks each stream what a change would send.
#[derive(Debug)]
struct PreviewQuery {
    current: Arc<MeshSnapshot>,
    next: Arc<MeshSnapshot>,
    next_cache: ResourceCache,
    reach: ChangeReach,
    replies: mpsc::Sender<PreviewReply>,
}

#[derive(Debug)]
struct PreviewReply {
    node: String,
    agent: String,
    dialect: Dialect,
    updates: Vec<ResourceUpdate>,
}

impl StreamQuery for PreviewQuery {
    fn selects(&self, stream: StreamId, _node: &str) -> bool {
        self.reach.includes(stream)
    }

    fn respond(&self, stream: StreamContext<'_>) {
        let (session, handle) = (stream.session, stream.handle);
        let current = CachedSnapshot {
            cache: stream.cache,
            published: &self.current,
        };
        let next = CachedSnapshot {
            cache: &self.next_cache,
            published: &self.next,
        };
        let reply = PreviewReply {
            node: handle.node().to_owned(),
            agent: handle.agent().to_owned(),
            dialect: session.dialect(),
            updates: session.preview(current, next, stream.single_type),
        };
        // The channel has a slot for each queried stream. Streams opened since can be ignored.
        drop(self.replies.try_send(reply));
    }
}

/// Dry-runs `command` on a state of at least `index`, and returns the updates for each client.
pub(super) async fn preview(
    shared: &XdsShared,
    command: Command,
    index: u64,
) -> Result<api::Preview, Status> {
    let permit = shared.broadcaster.acquire().await;
    let (state, current) = wait_for_index(shared, index).await?;
    // A peer's request arrives on Raft's thread, which a large command must not block.
    let base = current.clone();
    let dry_run = tokio::task::spawn_blocking(move || {
        let (next, applied) = state.dry_run("", command);
        accepted(applied).map(|_| base.successor(next.mesh()))
    });
    let joined = dry_run.await;
    let next = joined.map_err(|error| Status::internal(format!("the preview failed: {error}")))?;
    let Some(next) = next? else {
        return Ok(api::Preview::default());
    };
    let next = Arc::new(next);
    let query = |replies| PreviewQuery {
        current,
        reach: shared.clients.reach_of(&next),
        next_cache: ResourceCache::with_snapshot(next.clone()),
        next,
        replies,
    };
    let mut collector = PreviewCollector::new(&shared.controller);
    let unresponsive = permit.broadcast(query, |reply| collector.add(reply)).await;
    collector.preview.silent_streams = unresponsive;
    Ok(collector.preview)
}

/// Waits until the served snapshot is current and has reached `index`.
async fn wait_for_index(
    shared: &XdsShared,
    index: u64,
) -> Result<(Arc<State>, Arc<MeshSnapshot>), Status> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let state = shared.states.borrow().clone();
        let current = shared.cache.published();
        if current.version.index >= index && current.matches_state(&state) {
            return Ok((state, current));
        }
        if Instant::now() >= deadline {
            let text = format!("this controller has not reached mesh index {index} yet; try again");
            return Err(Status::unavailable(text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Identifies a resource update, to deduplicate it across clients.
type UpdateKey = (Dialect, &'static str, Arc<str>, String, String);

/// Merges the streams' replies into one preview.
struct PreviewCollector<'a> {
    controller: &'a str,
    preview: api::Preview,
    indexes: BTreeMap<UpdateKey, u32>,
    bytes: usize,
}

impl<'a> PreviewCollector<'a> {
    fn new(controller: &'a str) -> Self {
        Self {
            controller,
            preview: api::Preview::default(),
            indexes: BTreeMap::new(),
            bytes: 0,
        }
    }

    fn add(&mut self, reply: PreviewReply) {
        let dialect = reply.dialect;
        let updates = reply.updates.into_iter();
        let indexes = updates.map(|update| self.intern(dialect, update));
        let mut resources: Vec<u32> = indexes.collect();
        resources.sort_unstable();
        resources.dedup();
        if resources.is_empty() {
            return;
        }
        self.preview.clients.push(api::PreviewedClient {
            node: reply.node,
            kind: reply.agent,
            controller: self.controller.to_owned(),
            resources,
        });
    }

    fn intern(&mut self, dialect: Dialect, update: ResourceUpdate) -> u32 {
        let version = |resource: &Arc<Resource>| resource.version().to_string();
        let before = update.before.as_ref().map(version).unwrap_or_default();
        let after = update.after.as_ref().map(version).unwrap_or_default();
        let (kind, name) = (update.kind.as_str(), update.name.clone());
        let key = (dialect, kind, name, before.clone(), after.clone());
        if let Some(index) = self.indexes.get(&key) {
            return *index;
        }
        let mut resource = api::PreviewedResource {
            dialect: dialect.name().to_owned(),
            type_url: kind.to_owned(),
            name: update.name.to_string(),
            before_version: before,
            after_version: after,
            ..Default::default()
        };
        if resource.before_version != resource.after_version {
            let body = |resource: Arc<Resource>| resource.body().clone();
            let before = update.before.map(body).unwrap_or_default();
            let after = update.after.map(body).unwrap_or_default();
            self.bytes += before.len() + after.len();
            resource.left_out = self.bytes > MAX_BODY_BYTES;
            if !resource.left_out {
                (resource.before, resource.after) = (before, after);
            }
        }
        let index = u32::try_from(self.preview.resources.len()).unwrap_or(u32::MAX);
        self.preview.resources.push(resource);
        self.indexes.insert(key, index);
        index
    }
}
