//! The Kubernetes client: setup from the pod's service account or a kubeconfig, timeouts, watches
//! and caches.

pub(super) mod cache;
pub(super) mod network_policies;
pub(super) mod resource_policy;
pub(super) mod timeout;
pub(super) mod versions;
pub(super) mod watch;

use std::path::Path;
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use serde_json::json;
use xds_api::runtime::http_proxy;

use timeout::with_headers_timeout;

/// Also covers a server that accepts the connection but never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A failure to create the Kubernetes client.
#[derive(Debug, thiserror::Error)]
pub enum K8sClientError {
    #[error("cannot use the kubeconfig {0}")]
    Kubeconfig(std::path::PathBuf, #[source] KubeconfigError),
    /// The process is not in a pod, or the pod has no token.
    #[error(
        "this controller is not running in a pod with a service account; configure a kubeconfig"
    )]
    NotInCluster(#[source] kube::config::InClusterError),
    /// TLS setup failed.
    #[error("cannot create a client for the Kubernetes API server")]
    Client(#[source] kube::Error),
}

/// Creates a client from `kubeconfig`, or else from the pod's service account. Does not connect
/// yet.
///
/// Fails if the kubeconfig is unusable or there is no service account.
pub async fn connect(kubeconfig: Option<&Path>) -> Result<Client, K8sClientError> {
    let mut config = match kubeconfig {
        Some(path) => {
            let failed = |error| K8sClientError::Kubeconfig(path.to_owned(), error);
            let file = Kubeconfig::read_from(path).map_err(failed)?;
            load_config(file).await.map_err(failed)?
        }
        None => Config::incluster().map_err(K8sClientError::NotInCluster)?,
    };
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    let client = Client::try_from(config).map_err(K8sClientError::Client)?;
    Ok(with_headers_timeout(&client))
}

/// Loads the current context of a kubeconfig.
async fn load_config(file: Kubeconfig) -> Result<Config, KubeconfigError> {
    let proxy_url = http_proxy::for_kubeconfig(&json!(file), None);
    let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    config.proxy_url = proxy_url;
    Ok(config)
}
