//! A hyper executor that spawns connection tasks under the supervisor, like all other tasks.

use hyper::rt::Executor;
use proxy_core::util::supervise::Tasks;
use std::future::Future;

/// An executor that spawns hyper's futures as ordinary tasks.
#[derive(Debug, Clone)]
pub(super) struct SupervisedExecutor(pub(super) Tasks);

impl<F> Executor<F> for SupervisedExecutor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        self.0.spawn(async move {
            future.await;
        });
    }
}
