//! The trait through which the data path reads the config and resolves destinations on demand.

use super::{Listener, OpenConnections, Snapshot, Upstreams};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// The result of resolving a destination.
#[derive(Debug, Clone)]
pub enum Resolution {
    /// The destination exists, and the current snapshot has all its dependencies.
    Found(Arc<Listener>),
    /// The control plane reports that the destination does not exist.
    Missing,
    /// No controller responded before the deadline.
    Unavailable,
}

/// A pending resolution.
pub type ResolveFuture<'a> = Pin<Box<dyn Future<Output = Resolution> + Send + 'a>>;

/// A pending revalidation.
pub type RevalidateFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// A guard that marks a name as in use while a connection to it is open.
pub type InUse = Arc<()>;

/// The data path's view of the mesh.
pub trait DestinationResolver: Send + Sync + std::fmt::Debug {
    /// Returns the snapshot channel, which always holds the current snapshot.
    fn snapshots(&self) -> &watch::Receiver<Arc<Snapshot>>;

    /// Resolves an `out/…` name. It is called once per connection, so it also tracks which names
    /// are in use.
    fn resolve<'a>(&'a self, name: &'a str, deadline: Instant) -> ResolveFuture<'a>;

    /// Marks a name as in use. While a guard lives, all unused names are evicted first.
    fn hold(&self, name: &str) -> InUse;

    /// Returns whether no controller has been reachable for longer than a failover takes.
    fn is_disconnected(&self) -> bool;

    /// Marks an `out/…` name as stale, because one of its endpoints is unreachable. Fails over to
    /// another controller if the current one does not respond.
    fn revalidate(&self, name: &str);

    /// Completes when a stale name has been confirmed with all changes since, or at the deadline.
    fn revalidated<'a>(&'a self, name: &'a str, deadline: Instant) -> RevalidateFuture<'a>;

    /// Returns the registry in which workers report the state of the explicit listeners.
    fn upstreams(&self) -> &Upstreams;

    /// Returns the registry of the open opaque connections.
    fn connections(&self) -> &OpenConnections;

    /// Returns the current snapshot.
    fn current(&self) -> Arc<Snapshot> {
        self.snapshots().borrow().clone()
    }
}
