//! The dashboard's access to the controllers. It runs for days, during which certificates expire
//! and pods are replaced.

use std::cell::RefCell;

use cli_core::args::connection::{ControllerArgs, KubernetesArgs};
use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use tonic::{Code, Status};

pub(super) struct Source {
    cluster: RefCell<Cluster>,
    /// The flags with which the controllers were found.
    flags: Option<(ControllerArgs, KubernetesArgs)>,
}

impl Source {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            cluster: RefCell::new(cluster),
            flags: None,
        }
    }

    /// Finds the controllers and the credentials again whenever the current ones stop working.
    pub(super) fn reopen_with(&mut self, options: &ControllerArgs, kubernetes: &KubernetesArgs) {
        self.flags = Some((options.clone(), kubernetes.clone()));
    }

    pub(super) fn cluster(&self) -> Cluster {
        self.cluster.borrow().clone()
    }

    /// Runs a page's requests on one connection. `context` names them in an error.
    pub(super) async fn call<T>(
        &self,
        context: &str,
        send: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Outcome<T> {
        let result = self.cluster().call(send).await;
        let is_stale = |status: &Status| {
            matches!(
                status.code(),
                Code::Unauthenticated | Code::Unavailable | Code::DeadlineExceeded
            )
        };
        if result.as_ref().is_err_and(is_stale)
            && let Some((options, kubernetes)) = &self.flags
            && let Ok(cluster) = Cluster::open(options, kubernetes).await
        {
            // The page's next refresh uses it.
            self.cluster.replace(cluster);
        }
        result.rpc_context(context)
    }
}
