//! How the data path asks: for what is known now, and for a destination that is not known yet.

use super::{Listener, Snapshot, Upstreams};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// The answer about a destination.
#[derive(Debug, Clone)]
pub enum Resolution {
    /// It exists, and everything that it reaches is in the current snapshot.
    Found(Arc<Listener>),
    /// The control plane says that there is no such destination.
    Missing,
    /// Nobody could say before the deadline.
    Unavailable,
}

/// A resolution under way.
pub type ResolveFuture<'a> = Pin<Box<dyn Future<Output = Resolution> + Send + 'a>>;

/// A question under way.
pub type RevalidateFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// Held while a connection to a name is open.
pub type InUse = Arc<()>;

/// Everything that the data path knows of the mesh.
pub trait DestinationResolver: Send + Sync + std::fmt::Debug {
    /// Snapshots as they come; the one that holds now is always there.
    fn snapshots(&self) -> &watch::Receiver<Arc<Snapshot>>;

    /// What `out/…` leads to. Called once a connection, so it also tells which names are in use.
    fn resolve<'a>(&'a self, name: &'a str, deadline: Instant) -> ResolveFuture<'a>;

    /// While any of these lives, the name is let go after all that are not in use.
    fn hold(&self, name: &str) -> InUse;

    /// Whether there has been nobody to ask for longer than a change of controllers takes.
    fn is_disconnected(&self) -> bool;

    /// Asks whether what was told of `out/…` still holds: an endpoint that is said to be there is not. A controller that does
    /// not answer is left for another one.
    fn revalidate(&self, name: &str);

    /// Ends when a doubted name was told anew, with all that has changed since, or nobody could say before the deadline.
    fn revalidated<'a>(&'a self, name: &'a str, deadline: Instant) -> RevalidateFuture<'a>;

    /// Where workers say whether the explicit listeners are open.
    fn upstreams(&self) -> &Upstreams;

    /// The snapshot that holds now.
    fn current(&self) -> Arc<Snapshot> {
        self.snapshots().borrow().clone()
    }
}
