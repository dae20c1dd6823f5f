//! The Kubernetes client: setup from the pod's service account or a kubeconfig, timeouts, watches
//! and caches.

pub(super) mod cache;
pub(super) mod event_note;
pub(super) mod network_policies;
pub(super) mod resource_policy;
pub(super) mod timeout;
pub(super) mod versions;
pub(super) mod watch;

use std::path::Path;
use std::time::Duration;

use kube::client::ClientBuilder;
use kube::client::retry::RetryPolicy;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use serde_json::json;
use tower::buffer::BufferLayer;
use tower::retry::RetryLayer;
use xds_api::runtime::http_proxy;

use timeout::with_headers_timeout;

/// Also covers a server that accepts the connection but never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RETRIES: u32 = 3;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The usual `Retry-After` of an API server that limits the rate of requests.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// kube's own limit. Retries need a service that can be cloned, which a queue provides.
const MAX_QUEUED_REQUESTS: usize = 1024;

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
    let client = with_brief_retries(config).map_err(K8sClientError::Client)?;
    Ok(with_headers_timeout(&client))
}

/// Builds a client that repeats a request after 429, 503 or 504 for at most three seconds. kube's
/// own retries take minutes, so a timeout would end them, and hide the server's reason.
fn with_brief_retries(mut config: Config) -> Result<Client, kube::Error> {
    config.default_retry = false;
    let policy = RetryPolicy::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY, MAX_RETRIES, false);
    let policy = policy.expect("the minimum delay is below the maximum");
    let client = ClientBuilder::try_from(config)?
        .with_layer(&BufferLayer::new(MAX_QUEUED_REQUESTS))
        .with_layer(&RetryLayer::new(policy));
    Ok(client.build())
}

/// Loads the current context of a kubeconfig.
async fn load_config(file: Kubeconfig) -> Result<Config, KubeconfigError> {
    let proxy_url = http_proxy::for_kubeconfig(&json!(file), None);
    let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    config.proxy_url = proxy_url;
    Ok(config)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_busy_server_is_retried_briefly_and_its_reason_is_returned() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let client = with_brief_retries(Config::new(url.parse().unwrap())).unwrap();
        let serving = async {
            for attempt in 1..=u32::MAX {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut lines = BufReader::new(&mut stream).lines();
                while !lines.next_line().await.unwrap().unwrap().is_empty() {}
                let head = "HTTP/1.1 429 -\r\nretry-after: 60\r\nconnection: close";
                let response = format!("{head}\r\n\r\nattempt {attempt} is too many");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        };
        let client = timeout::with_request_timeout(&client);
        let error = tokio::select! {
            () = serving => unreachable!(),
            result = client.apiserver_version() => result.unwrap_err().to_string(),
        };
        assert!(error.contains("attempt 4 is too many"), "{error}");
    }
}
