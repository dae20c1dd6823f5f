//! How to reach the control plane: any controller answers, so each is tried until one does or the time is up.

mod connect;
mod credentials;
mod failover;
mod user_certificate;
mod pods;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use rand::Rng;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use xds_api::envoy::service::status::v3::client_status_discovery_service_client::ClientStatusDiscoveryServiceClient;
use xds_api::envoy::service::status::v3::{ClientStatusRequest, ClientStatusResponse};
use xds_api::generated::maille::v1 as api;
use xds_api::generated::maille::v1::admin_client::AdminClient;

use crate::args::{ClusterReach, Reach};
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::{Kubernetes, PodPort};
use crate::printer::{QUIET, aloud, say};

pub use credentials::{Credentials, RENEWAL};
pub use failover::is_connection_lost;
use failover::{Attempt, HEAD_START};

/// A client of the admin API at one controller.
pub type Client = AdminClient<Channel>;

/// The default of `--timeout`: enough for several elections.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for `--timeout 0`: enough for one attempt.
const ONE_ATTEMPT: Duration = Duration::from_secs(1);
/// The longest wait of one `AwaitChange` request; controllers allow 30 s.
const LONG_POLL: Duration = Duration::from_secs(10);
/// Longer than an election; after that a follower's view is better than none.
const LEADER_PATIENCE: Duration = Duration::from_secs(2);
/// The first pause after every controller has been tried in vain; it doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// An election takes under a second: more patience between rounds would only be felt.
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// The largest answer: a whole mesh as JSON. Bounds what a wrong endpoint can make us hold.
const ANSWER_LIMIT: usize = 256 << 20;

/// Where a controller's admin API is.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// A Unix socket on this machine.
    Socket(PathBuf),
    /// `host:port`, spoken to over mutual TLS.
    Address(String, Credentials),
    /// A pod's port, which the API server forwards; mutual TLS with the controller behind it.
    Pod(PodPort, Credentials),
}

/// The controllers that a command may ask.
#[derive(Clone, Debug)]
pub struct Cluster {
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that responded last.
    preferred: Arc<AtomicUsize>,
    patience: Duration,
    writer: String,
    /// Whether the user knows that there is no answer yet, or nobody is to be told.
    is_told: Arc<AtomicBool>,
}

impl Cluster {
    /// Finds out how to reach the controllers: from the flags, the admin directory, or, where the user names a cluster or has no such directory, the kubeconfig.
    ///
    /// # Errors
    /// The admin directory is missing or damaged, or the Kubernetes cluster does not let the user in.
    pub async fn open(reach: &Reach, kubernetes: &ClusterReach) -> Outcome<Cluster> {
        let patience = match reach.timeout {
            None => DEFAULT_TIMEOUT,
            Some(Duration::ZERO) => ONE_ATTEMPT,
            Some(timeout) => timeout,
        };
        if !reach.socket.is_empty() {
            let sockets = reach.socket.iter().cloned().map(Endpoint::Socket);
            return Ok(Cluster::of_user(sockets.collect(), patience));
        }
        if is_in_kubernetes(reach, kubernetes) {
            let endpoints = pods::endpoints(kubernetes, &reach.endpoint);
            let endpoints = aloud("the Kubernetes cluster", endpoints).await?;
            return Ok(Cluster::of_user(endpoints, patience));
        }
        let directory = match &reach.admin {
            Some(directory) => directory.clone(),
            None => {
                let usual = default_directory()?;
                if let Some(context) = Kubernetes::current_context() {
                    say(&choice(&usual, &context));
                }
                usual
            }
        };
        let (credentials, listed) = Credentials::load(&directory)?;
        if let Some(warning) = credentials.warning(Timestamp::now())? {
            say(&warning);
        }
        let addresses = if reach.endpoint.is_empty() {
            listed
        } else {
            reach.endpoint.clone()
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
                .next("add one host:port per line to the file, or pass --endpoint host:port"));
        }
        Ok(Cluster::of_user(endpoints, patience))
    }

    /// One whose user is told what a call waits for.
    fn of_user(endpoints: Vec<Endpoint>, patience: Duration) -> Cluster {
        Cluster {
            is_told: Arc::default(),
            ..Cluster::at(endpoints, patience)
        }
    }

    /// A cluster at known endpoints. `patience` bounds every call.
    pub fn at(endpoints: Vec<Endpoint>, patience: Duration) -> Cluster {
        let mut id = [0u8; 16];
        rand::rng().fill_bytes(&mut id);
        Cluster {
            endpoints,
            preferred: Arc::default(),
            patience,
            writer: format!("maille-{}", hex::encode(id)),
            is_told: Arc::new(AtomicBool::new(true)),
        }
    }

    /// The same cluster, seen through one of its controllers only.
    pub fn each(&self) -> Vec<Cluster> {
        self.endpoints
            .iter()
            .map(|endpoint| Cluster {
                endpoints: vec![endpoint.clone()],
                preferred: Arc::default(),
                ..self.clone()
            })
            .collect()
    }

    /// What the user is known by, where that is the user's own to renew: in Kubernetes the controllers do so.
    pub fn credentials(&self) -> Option<&Credentials> {
        self.endpoints.iter().find_map(|endpoint| match endpoint {
            Endpoint::Address(_, credentials) => Some(credentials),
            Endpoint::Socket(_) | Endpoint::Pod(..) => None,
        })
    }

    /// How long a call is retried.
    pub fn timeout(&self) -> Duration {
        self.patience
    }

    /// The name under which this process numbers its writes: a write that is sent twice is applied once.
    pub fn writer(&self) -> &str {
        &self.writer
    }

    /// Sends a request that may be repeated: a read, or a write that carries `(client, sequence)`
    /// and is therefore applied only once. Tries the controllers in turn until one responds or the
    /// timeout expires, starting with the one that responded last.
    ///
    /// # Errors
    /// The status of the last attempt.
    pub async fn call<T>(
        &self,
        ask: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let begin = Instant::now();
        let deadline = begin + self.patience;
        let mut pause = PAUSE_MIN;
        let mut head_start = HEAD_START;
        let mut at = self.preferred.load(Ordering::Relaxed);
        let mut last = Status::unavailable("no controller was contacted");
        loop {
            for _ in &self.endpoints {
                match self.attempt(at, head_start, deadline, &ask).await {
                    Attempt::Finished(Err(status)) if is_retriable(&status) => {
                        last = status;
                        at = (at + 1) % self.endpoints.len();
                    }
                    Attempt::Finished(response) => {
                        self.preferred.store(at, Ordering::Relaxed);
                        return response;
                    }
                    Attempt::Abandoned(healthy) => {
                        let stalled = &self.endpoints[at];
                        last = Status::unavailable(format!("{stalled} does not respond"));
                        at = healthy;
                        // If the request itself overloads a controller, it must finish somewhere.
                        head_start *= 2;
                    }
                }
                if let Some(remark) = self.remark(begin.elapsed(), &last) {
                    say(&remark);
                }
            }
            if Instant::now() + pause >= deadline {
                return Err(last);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Waits until the mesh index exceeds `index`, but for a few seconds at most, and returns the
    /// current index.
    ///
    /// # Errors
    /// The status of the last attempt.
    pub async fn await_change(&self, index: u64) -> Result<u64, Status> {
        // The other half of the timeout is left for failing over.
        let limit = LONG_POLL.min(self.patience / 2);
        let request = api::AwaitChangeRequest {
            index,
            limit_millis: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
        };
        // Waiting is expected here, so it is not reported.
        let quiet = Cluster {
            is_told: Arc::new(AtomicBool::new(true)),
            ..self.clone()
        };
        let response = quiet.call(async |mut client| client.await_change(request).await);
        Ok(response.await?.into_inner().index)
    }

    /// What the user is told, once, of a command that goes on trying.
    fn remark(&self, waited: Duration, last: &Status) -> Option<String> {
        let is_news = waited >= QUIET && !self.is_told.swap(true, Ordering::Relaxed);
        is_news.then(|| format!("still trying: {}", last.message()))
    }

    /// The members, as the leader sees them where it answers soon: only it knows who is reachable and how far behind.
    ///
    /// # Errors
    /// What the last controller said, as a status.
    pub async fn members(&self) -> Result<api::MembersResponse, Status> {
        let soon = Cluster {
            patience: LEADER_PATIENCE.min(self.patience),
            is_told: Arc::new(AtomicBool::new(true)),
            ..self.clone()
        };
        let by_leader = soon.call(async |mut client| {
            let answer = client.members(api::MembersRequest {}).await?.into_inner();
            let own = answer.state.as_ref().map(|state| &state.controller);
            match answer.members.iter().find(|member| member.leader) {
                Some(leader) if Some(&leader.name) == own => Ok(answer),
                _ => Err(Status::unavailable("this controller is not the leader")),
            }
        });
        if let Ok(answer) = by_leader.await {
            return Ok(answer);
        }
        self.call(async |mut client| Ok(client.members(api::MembersRequest {}).await?.into_inner()))
            .await
    }

    /// The mesh's roots, and who issues by them.
    ///
    /// # Errors
    /// What the last controller said, as a status.
    pub async fn authority(&self) -> Result<api::AuthorityResponse, Status> {
        self.call(async |mut client| {
            let answer = client.authority(api::AuthorityRequest {}).await?;
            Ok(answer.into_inner())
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
        ask: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + self.patience;
        let mut order: Vec<usize> = (0..self.endpoints.len()).collect();
        if order.len() > 1 {
            order.rotate_left(self.preferred.load(Ordering::Relaxed));
            let limit = LEADER_PATIENCE.min(self.patience / 2);
            let healthy = self.first_healthy(order.clone(), deadline);
            if let Ok(healthy) = tokio::time::timeout(limit, healthy).await {
                order.sort_by_key(|at| *at != healthy);
            }
        }
        let mut last = Status::unavailable("no controller was contacted");
        for at in order {
            let endpoint = &self.endpoints[at];
            match endpoint.connect(deadline).await {
                Ok(client) => return within(deadline, endpoint, ask(client)).await,
                Err(status) => last = status,
            }
        }
        Err(last)
    }

    /// What every controller tells of its clients, asked at the same time.
    pub async fn client_status(
        &self,
        request: &ClientStatusRequest,
    ) -> Vec<Result<Response<ClientStatusResponse>, Status>> {
        let deadline = Instant::now() + self.patience;
        let one = async |endpoint: &Endpoint| {
            let channel = within(deadline, endpoint, connect::channel(endpoint)).await?;
            let client = ClientStatusDiscoveryServiceClient::new(channel);
            let mut client = client.max_decoding_message_size(ANSWER_LIMIT);
            let asking = client.fetch_client_status(request.clone());
            within(deadline, endpoint, asking).await
        };
        futures_util::future::join_all(self.endpoints.iter().map(one)).await
    }
}

impl Endpoint {
    async fn connect(&self, deadline: Instant) -> Result<Client, Status> {
        let channel = within(deadline, self, connect::channel(self)).await?;
        Ok(AdminClient::new(channel).max_decoding_message_size(ANSWER_LIMIT))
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

async fn within<T>(
    deadline: Instant,
    endpoint: &Endpoint,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout_at(deadline, work).await {
        Ok(answer) => answer.map_err(|status| failover::classify(endpoint, status)),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "timed out waiting for {endpoint}"
        ))),
    }
}

/// Whether the controllers are reached through a Kubernetes cluster: the user names one, or there is no other way.
pub fn is_in_kubernetes(reach: &Reach, kubernetes: &ClusterReach) -> bool {
    let other = reach.admin.is_some() || !reach.socket.is_empty();
    let usual = default_directory().is_ok_and(|directory| directory.exists());
    !other && (kubernetes.is_named() || (!usual && Kubernetes::is_configured()))
}

/// Which mesh is asked, for a user who has one of hosts and a Kubernetes cluster.
fn choice(directory: &Path, context: &str) -> String {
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
        .next("pass --admin DIR or --socket PATH"));
    };
    Ok(home.join(".config/maille"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn a_call_ends_when_the_time_is_up_and_names_the_controller() {
        let nobody = Endpoint::Socket(PathBuf::from("/nonexistent/admin.sock"));
        let cluster = Cluster::at(vec![nobody], Duration::from_millis(200));
        let answer = cluster.call(async |_client| Ok(())).await;
        let status = answer.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert!(
            status.message().contains("/nonexistent/admin.sock"),
            "{}",
            status.message()
        );
    }

    #[test]
    fn who_waits_is_told_once_why() {
        let last = Status::unavailable("nobody leads");
        let cluster = Cluster::of_user(Vec::new(), Duration::from_secs(15));
        assert_eq!(cluster.remark(QUIET / 2, &last), None);
        let remark = cluster.remark(QUIET, &last);
        assert_eq!(remark.as_deref(), Some("still trying: nobody leads"));
        assert_eq!(cluster.clone().remark(QUIET * 2, &last), None);
        let unattended = Cluster::at(Vec::new(), Duration::from_secs(15));
        assert_eq!(unattended.remark(QUIET, &last), None);
    }

    #[test]
    fn a_cluster_that_is_meant_is_asked_whatever_else_there_is() {
        let kubernetes = ClusterReach {
            context: None,
            kubeconfig: None,
            control_plane_namespace: String::new(),
            is_meant: true,
        };
        assert!(is_in_kubernetes(&Reach::default(), &kubernetes));
        let chosen = Reach {
            admin: Some("a".into()),
            ..Reach::default()
        };
        assert!(!is_in_kubernetes(&chosen, &kubernetes));
    }

    #[test]
    fn two_processes_number_their_writes_apart() {
        let cluster = || Cluster::at(Vec::new(), Duration::from_secs(1));
        assert_ne!(cluster().writer(), cluster().writer());
    }
}
