//! Ends a body when its request is no longer allowed.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse, FusedFuture};
use std::fmt;
use std::sync::Arc;
use std::task::Context;

/// The frames that may be ready before the body counts as a stream. Most bodies end earlier, and
/// so never subscribe to changes.
const UNWATCHED_FRAMES: u8 = 2;

/// A request that policies may deny while it is open.
pub trait Revocable: Send + Sync {
    /// Completes when the request is no longer allowed.
    fn revoked(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// One body's watch on its request.
pub(super) struct Revocation {
    request: Arc<dyn Revocable>,
    frames: u8,
    revoked: Option<Fuse<BoxFuture<'static, ()>>>,
}

impl Revocation {
    pub(super) fn new(request: Arc<dyn Revocable>) -> Box<Self> {
        Box::new(Self {
            request,
            frames: 0,
            revoked: None,
        })
    }

    /// Records a poll of the body that found data or had to wait. Returns whether it must fail.
    pub(super) fn on_poll(&mut self, is_ready: bool, context: &mut Context<'_>) -> bool {
        if is_ready && self.revoked.is_none() && self.frames < UNWATCHED_FRAMES {
            self.frames += 1;
            return false;
        }
        let start = || self.request.clone().revoked().fuse();
        let revoked = self.revoked.get_or_insert_with(start);
        revoked.is_terminated() || revoked.poll_unpin(context).is_ready()
    }
}

impl fmt::Debug for Revocation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Revocation").finish_non_exhaustive()
    }
}
