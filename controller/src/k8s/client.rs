//! The way to the API server: by the pod's own service account, or by a kubeconfig.

mod proxy;

use std::path::Path;
use std::time::Duration;

use kube::config::Kubeconfig;
use kube::{Client, Config};

use super::timeout::with_headers_timeout;

/// Beyond it a server that took the connection and says nothing is given up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// There is no way to the API server.
#[derive(Debug, thiserror::Error)]
pub enum K8sClientError {
    /// The kubeconfig.
    #[error("cannot use the kubeconfig {0}")]
    Kubeconfig(std::path::PathBuf, #[source] kube::config::KubeconfigError),
    /// No pod, or one without a token.
    #[error(
        "this controller is not running in a pod with a service account; configure a kubeconfig"
    )]
    NotInCluster(#[source] kube::config::InClusterError),
    /// TLS.
    #[error("cannot create a client for the Kubernetes API server")]
    Client(#[source] kube::Error),
}

/// A client by this kubeconfig, or, without one, by the service account of the pod in which this controller runs. Calls nobody yet.
///
/// # Errors
/// The kubeconfig cannot be used, or there is no service account.
pub async fn connect(kubeconfig: Option<&Path>) -> Result<Client, K8sClientError> {
    let mut config = match kubeconfig {
        Some(path) => {
            let failed = |error| K8sClientError::Kubeconfig(path.to_owned(), error);
            let file = Kubeconfig::read_from(path).map_err(failed)?;
            proxy::load_config(file).await.map_err(failed)?
        }
        None => Config::incluster().map_err(K8sClientError::NotInCluster)?,
    };
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    let client = Client::try_from(config).map_err(K8sClientError::Client)?;
    Ok(with_headers_timeout(&client))
}
