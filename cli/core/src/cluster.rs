//! The admin API client, with failover. Any controller can serve a request, so each is tried until
//! one responds or the timeout expires.

mod connect;
mod credentials;
mod next_credentials;
mod failover;
mod pool;
mod user_certificate;
mod pods;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use xds_api::envoy::service::status::v3::client_status_discovery_service_client::ClientStatusDiscoveryServiceClient;
use xds_api::envoy::service::status::v3::{ClientStatusRequest, ClientStatusResponse};
use xds_api::generated::maille::v1 as api;
use xds_api::generated::maille::v1::admin_client::AdminClient;

use crate::args::connection::{ControllerArgs, KubernetesArgs};
use crate::failure::{Exit, Failure, FailureContext, Outcome};
use crate::kubernetes::{Kubernetes, PodPort};
use crate::printer::{PROGRESS_DELAY, eprint, with_progress};
use xds_api::backoff::Backoff;

pub use credentials::{Credentials, RENEWAL};
pub use failover::is_connection_lost;
use failover::{Attempt, HEAD_START};
pub use next_credentials::NextCredentials;
use pool::PooledEndpoint;

/// A client of the admin API at one controller.
pub type Client = AdminClient<Channel>;

/// The default of `--timeout`: enough for several elections.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for `--timeout 0`: enough for one attempt.
const ONE_ATTEMPT: Duration = Duration::from_secs(1);
/// The longest wait of one `AwaitChange` request; controllers allow 30 s.
const LONG_POLL: Duration = Duration::from_secs(10);
/// Longer than an election. After that, a follower's view is better than none.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after all controllers have failed. An election takes under a second, so a longer one
/// would only add latency.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(800));
/// Enough for an entire mesh as JSON. Bounds the memory that a wrong endpoint can make the CLI use.
const MAX_RESPONSE_SIZE: usize = 256 << 20;

/// The location of a controller's admin API.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// A Unix socket on this machine.
    Socket(PathBuf),
    /// A `host:port`, reached over mutual TLS.
    Address(String, Credentials),
    /// A pod's port, forwarded by the API server, with mutual TLS to the controller.
    Pod(PodPort, Credentials),
}

/// The controllers that a command can use. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Cluster {
    endpoints: Arc<[PooledEndpoint]>,
    /// The index of the endpoint that responded last.
    preferred: Arc<AtomicUsize>,
    timeout: Duration,
    client_id: String,
    /// Whether the "still trying" notice has been printed or is suppressed.
    wait_reported: Arc<AtomicBool>,
}

impl Cluster {
    /// Finds the controllers from the flags or the admin directory. Uses the kubeconfig if the user
    /// selects a cluster or has no admin directory.
    ///
    /// # Errors
    /// The admin directory is missing or corrupt, or Kubernetes denies access.
    pub async fn open(options: &ControllerArgs, kubernetes: &KubernetesArgs) -> Outcome<Cluster> {
        let timeout = match options.timeout {
            None => DEFAULT_TIMEOUT,
            Some(Duration::ZERO) => ONE_ATTEMPT,
            Some(timeout) => timeout,
        };
        if !options.socket.is_empty() {
            let sockets = options.socket.iter().cloned().map(Endpoint::Socket);
            return Ok(Cluster::interactive(sockets.collect(), timeout));
        }
        if is_in_kubernetes(options, kubernetes) {
            let endpoints = pods::endpoints(kubernetes, &options.endpoint);
            let endpoints = with_progress("the Kubernetes cluster", endpoints).await?;
            return Ok(Cluster::interactive(endpoints, timeout));
        }
        let directory = match &options.admin {
            Some(directory) => directory.clone(),
            None => {
                let default = default_directory()?;
                if let Some(context) = Kubernetes::current_context() {
                    eprint(&mesh_notice(&default, &context));
                }
                default
            }
        };
        let (credentials, listed) = Credentials::load(&directory)?;
        if let Some(warning) = credentials.expiry_warning(Timestamp::now())? {
            eprint(&warning);
        }
        let addresses = if options.endpoint.is_empty() {
            listed
        } else {
            options.endpoint.clone()
        };
        let endpoints = addresses
            .into_iter()
            .map(|address| Endpoint::Address(address, credentials.clone()))
            .collect::<Vec<_>>();
        if endpoints.is_empty() {
            let message = format!(
                "{} lists no controllers",
                directory.join("endpoints").display()
            );
            return Err(Failure::new(Exit::NotFound, message)
                .hint("add one host:port per line to the file, or pass --endpoint host:port"));
        }
        Ok(Cluster::interactive(endpoints, timeout))
    }

    /// Connects to the controllers in a Kubernetes cluster.
    pub async fn in_kubernetes(kubernetes: &KubernetesArgs, timeout: Duration) -> Outcome<Cluster> {
        Ok(Cluster::new(
            pods::endpoints(kubernetes, &[]).await?,
            timeout,
        ))
    }

    /// Creates a client that tells the user when a call is slow.
    fn interactive(endpoints: Vec<Endpoint>, timeout: Duration) -> Cluster {
        Cluster {
            wait_reported: Arc::default(),
            ..Cluster::new(endpoints, timeout)
        }
    }

    /// Creates a client for known endpoints. `timeout` bounds every call.
    pub fn new(endpoints: Vec<Endpoint>, timeout: Duration) -> Cluster {
        let id: [u8; 16] = rand::random();
        Cluster {
            endpoints: endpoints.into_iter().map(PooledEndpoint::new).collect(),
            preferred: Arc::default(),
            timeout,
            client_id: format!("maille-{}", hex::encode(id)),
            wait_reported: Arc::new(AtomicBool::new(true)),
        }
    }

    /// Sends a request once to every controller, concurrently.
    pub async fn call_each<T>(
        &self,
        send: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Vec<Result<T, Status>> {
        let deadline = Instant::now() + self.timeout;
        let call = async |endpoint: &PooledEndpoint| {
            let client = endpoint.connect(deadline).await?;
            endpoint.exchange(deadline, send(client)).await
        };
        futures_util::future::join_all(self.endpoints.iter().map(call)).await
    }

    /// Returns the credentials if the user must renew them. On Kubernetes, controllers issue them.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.endpoints
            .iter()
            .find_map(|pooled| match &pooled.endpoint {
                Endpoint::Address(_, credentials) => Some(credentials),
                Endpoint::Socket(_) | Endpoint::Pod(..) => None,
            })
    }

    /// Returns how long a call is retried.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns a handle of the same connections that retries a call for at most `limit`, silently.
    #[must_use]
    pub fn with_timeout_at_most(&self, limit: Duration) -> Cluster {
        Cluster {
            timeout: limit.min(self.timeout),
            wait_reported: Arc::new(AtomicBool::new(true)),
            ..self.clone()
        }
    }

    /// Returns this process's ID for deduplicating writes, so that a retried write is applied once.
    pub fn client_id(&self) -> &str {
        &self.client_id
    }

    /// Sends a request that may be repeated: a read, or a write that carries `(client, sequence)`
    /// and is therefore applied only once. Tries the controllers in turn until one responds or the
    /// timeout expires, starting with the one that responded last.
    ///
    /// # Errors
    /// The status of the last attempt.
    pub async fn call<T>(
        &self,
        send: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let started = Instant::now();
        let deadline = started + self.timeout;
        let mut backoff = BACKOFF;
        let mut head_start = HEAD_START;
        let mut index = self.preferred.load(Ordering::Relaxed);
        let mut last_error = Status::unavailable("no controller was contacted");
        loop {
            for _ in 0..self.endpoints.len() {
                match self.attempt(index, head_start, deadline, &send).await {
                    Attempt::Finished(Err(status)) if is_retriable(&status) => {
                        last_error = status;
                        index = (index + 1) % self.endpoints.len();
                    }
                    Attempt::Finished(response) => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return response;
                    }
                    Attempt::Abandoned(healthy) => {
                        let stalled = &self.endpoints[index].endpoint;
                        last_error = Status::unavailable(format!("{stalled} does not respond"));
                        index = healthy;
                        // If the request itself overloads a controller, it must finish somewhere.
                        head_start *= 2;
                    }
                }
                if let Some(notice) = self.wait_notice(started.elapsed(), &last_error) {
                    eprint(&notice);
                }
            }
            let delay = backoff.next_delay();
            if Instant::now() + delay >= deadline {
                return Err(last_error);
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Sends a unary request with [`Cluster::call`]. `context` names the operation in an error.
    pub async fn request<T>(
        &self,
        context: &str,
        send: impl AsyncFn(Client) -> Result<Response<T>, Status>,
    ) -> Outcome<T> {
        Ok(self.call(send).await.rpc_context(context)?.into_inner())
    }

    /// Lists the proxies of all controllers.
    pub async fn proxies(&self) -> Outcome<api::ProxiesResponse> {
        let call = async |mut client: Client| client.proxies(api::ProxiesRequest::default()).await;
        self.request("cannot list the proxies", call).await
    }

    /// Waits until the mesh index exceeds `index`, but for a few seconds at most, and returns the
    /// current index.
    ///
    /// # Errors
    /// The status of the last attempt.
    pub async fn await_change(&self, index: u64) -> Result<u64, Status> {
        // The other half of the timeout is left for failing over.
        let limit = LONG_POLL.min(self.timeout / 2);
        let request = api::AwaitChangeRequest {
            index,
            limit_millis: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
        };
        // Waiting is expected here, so it is not reported.
        let quiet = Cluster {
            wait_reported: Arc::new(AtomicBool::new(true)),
            ..self.clone()
        };
        let response = quiet.call(async |mut client| client.await_change(request).await);
        Ok(response.await?.into_inner().index)
    }

    /// Returns the one-time notice for a command that keeps retrying.
    fn wait_notice(&self, waited: Duration, last_error: &Status) -> Option<String> {
        let should_report =
            waited >= PROGRESS_DELAY && !self.wait_reported.swap(true, Ordering::Relaxed);
        should_report.then(|| format!("still trying: {}", last_error.message()))
    }

    /// Lists the members. Prefers the leader's view, as only it knows their reachability and lag.
    ///
    /// # Errors
    /// The status of the last attempt.
    pub async fn members(&self) -> Result<api::MembersResponse, Status> {
        let quick = self.with_timeout_at_most(LEADER_TIMEOUT);
        let by_leader = quick.call(async |mut client| {
            let response = client.members(api::MembersRequest {}).await?.into_inner();
            let responder = response.state.as_ref().map(|state| &state.controller);
            match response.members.iter().find(|member| member.leader) {
                Some(leader) if Some(&leader.name) == responder => Ok(response),
                _ => Err(Status::unavailable("this controller is not the leader")),
            }
        });
        if let Ok(response) = by_leader.await {
            return Ok(response);
        }
        self.call(async |mut client| Ok(client.members(api::MembersRequest {}).await?.into_inner()))
            .await
    }

    /// Returns the mesh's root certificates and issuers.
    ///
    /// # Errors
    /// The status of the last attempt.
    pub async fn authority(&self) -> Result<api::AuthorityResponse, Status> {
        self.call(async |mut client| {
            let response = client.authority(api::AuthorityRequest {}).await?;
            Ok(response.into_inner())
        })
        .await
    }

    /// Sends a request that must not be repeated, to a healthy controller if there is one, and
    /// otherwise to the first that accepts a connection.
    ///
    /// # Errors
    /// The controller's status. See [`is_connection_lost`] for the case that there is none.
    pub async fn call_once<T>(
        &self,
        send: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + self.timeout;
        let mut order: Vec<usize> = (0..self.endpoints.len()).collect();
        if order.len() > 1 {
            order.rotate_left(self.preferred.load(Ordering::Relaxed));
            let limit = LEADER_TIMEOUT.min(self.timeout / 2);
            let healthy = self.first_healthy(order.clone(), deadline);
            if let Ok(healthy) = tokio::time::timeout(limit, healthy).await {
                order.sort_by_key(|index| *index != healthy);
            }
        }
        let mut last_error = Status::unavailable("no controller was contacted");
        for index in order {
            let endpoint = &self.endpoints[index];
            match endpoint.connect(deadline).await {
                Ok(client) => return endpoint.exchange(deadline, send(client)).await,
                Err(status) => last_error = status,
            }
        }
        Err(last_error)
    }

    /// Queries the client status (CSDS) of all controllers in parallel.
    pub async fn client_status(
        &self,
        request: &ClientStatusRequest,
    ) -> Vec<Result<Response<ClientStatusResponse>, Status>> {
        let deadline = Instant::now() + self.timeout;
        let fetch = async |endpoint: &PooledEndpoint| {
            let channel = endpoint.channel(deadline).await?;
            let client = ClientStatusDiscoveryServiceClient::new(channel);
            let mut client = client.max_decoding_message_size(MAX_RESPONSE_SIZE);
            let call = client.fetch_client_status(request.clone());
            endpoint.exchange(deadline, call).await
        };
        futures_util::future::join_all(self.endpoints.iter().map(fetch)).await
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Endpoint::Socket(path) => write!(f, "{}", path.display()),
            Endpoint::Address(address, _) => write!(f, "{address}"),
            Endpoint::Pod(port, _) => write!(f, "{port}"),
        }
    }
}

/// Returns whether to go through Kubernetes, because the user selected it or has no other way.
pub fn is_in_kubernetes(options: &ControllerArgs, kubernetes: &KubernetesArgs) -> bool {
    let is_direct = options.admin.is_some() || !options.socket.is_empty();
    let has_default = default_directory().is_ok_and(|directory| directory.exists());
    !is_direct && (kubernetes.is_explicit() || (!has_default && Kubernetes::is_configured()))
}

/// Returns the notice for a user who has both an admin directory and a Kubernetes context.
fn mesh_notice(directory: &Path, context: &str) -> String {
    format!(
        "using the mesh configured in {}; pass `--context {context}` to use the mesh in the Kubernetes cluster",
        directory.display()
    )
}

fn is_retriable(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Aborted | Code::Cancelled
    )
}

fn default_directory() -> Outcome<PathBuf> {
    let Some(home) = std::env::home_dir() else {
        return Err(Failure::new(
            Exit::NotFound,
            "cannot find the default admin directory: this user has no home directory",
        )
        .hint("pass --admin DIR or --socket PATH"));
    };
    Ok(home.join(".config/maille"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_timed_out_call_names_the_controller() {
        let missing = Endpoint::Socket(PathBuf::from("/nonexistent/admin.sock"));
        let cluster = Cluster::new(vec![missing], Duration::from_millis(200));
        let response = cluster.call(async |_client| Ok(())).await;
        let status = response.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert!(
            status.message().contains("/nonexistent/admin.sock"),
            "{}",
            status.message()
        );
    }

    #[test]
    fn a_slow_call_is_reported_once() {
        let last_error = Status::unavailable("nobody leads");
        let cluster = Cluster::interactive(Vec::new(), Duration::from_secs(15));
        assert_eq!(cluster.wait_notice(PROGRESS_DELAY / 2, &last_error), None);
        let notice = cluster.wait_notice(PROGRESS_DELAY, &last_error);
        assert_eq!(notice.as_deref(), Some("still trying: nobody leads"));
        assert_eq!(
            cluster.clone().wait_notice(PROGRESS_DELAY * 2, &last_error),
            None
        );
        let unattended = Cluster::new(Vec::new(), Duration::from_secs(15));
        assert_eq!(unattended.wait_notice(PROGRESS_DELAY, &last_error), None);
    }

    #[test]
    fn an_implied_kubernetes_cluster_is_used_unless_admin_is_set() {
        let kubernetes = KubernetesArgs {
            context: None,
            kubeconfig: None,
            control_plane_namespace: String::new(),
            is_requested: true,
        };
        assert!(is_in_kubernetes(&ControllerArgs::default(), &kubernetes));
        let with_admin = ControllerArgs {
            admin: Some("a".into()),
            ..ControllerArgs::default()
        };
        assert!(!is_in_kubernetes(&with_admin, &kubernetes));
    }

    #[test]
    fn each_client_has_a_unique_id() {
        let cluster = || Cluster::new(Vec::new(), Duration::from_secs(1));
        assert_ne!(cluster().client_id(), cluster().client_id());
    }
}
