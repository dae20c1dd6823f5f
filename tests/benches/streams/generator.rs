//! The load generator process. Each xDS stream has its own TLS connection, ACKs everything, and
//! reconnects when its controller dies. One line per round on stdout gives the ACK times.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use maille_tests::identity::TestIdentity;
use maille_tests::xds_stream::{self, XdsStream};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinSet, LocalSet};
use xds_api::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use xds_api::type_url::TypeUrl;

/// The listener of the service whose endpoints change.
const LISTENER: &str = "out/app.bench:80";
/// The resource types in one listener's dependency closure.
const RESOURCE_TYPES: [TypeUrl; 4] = [
    TypeUrl::Listener,
    TypeUrl::Cluster,
    TypeUrl::Endpoints,
    TypeUrl::Route,
];
/// Limits the initial connects, so that only the reconnect after a controller's death is a storm.
const OPEN_CONCURRENCY: usize = 64;
/// The jittered reconnect delay, which matches the sidecar's backoff after a few failures.
const BACKOFF_MS: std::ops::Range<u64> = 50..1000;

/// The parameters of one generator.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct GeneratorPlan {
    /// The file with certificate and key.
    pub(crate) identity: PathBuf,
    /// The servers. The first is tried first.
    pub(crate) servers: Vec<SocketAddr>,
    /// The number of its first stream.
    pub(crate) first: usize,
    /// The number of streams.
    pub(crate) count: usize,
}

/// A round in which every stream ACKed once. Round 0 is the initial config, and each later one is
/// an endpoint change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoundReport {
    pub(crate) number: usize,
    /// The time at which each ACK was queued on its connection, in Unix microseconds.
    pub(crate) acknowledged: Vec<u64>,
}

/// Runs until killed.
pub(crate) fn run(plan: &GeneratorPlan) -> anyhow::Result<()> {
    let tls = TestIdentity::load(&plan.identity)?.tls(b"h2")?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let local = LocalSet::new();
    local.block_on(&runtime, async {
        let open_limit = Arc::new(Semaphore::new(OPEN_CONCURRENCY));
        let tracker = Rc::new(RefCell::new(AckTracker::new(plan.count)));
        let mut streams = JoinSet::new();
        for number in 0..plan.count {
            let sidecar = FakeSidecar {
                tls: tls.clone(),
                servers: plan.servers.clone(),
                node: format!("bench/client-{}", plan.first + number),
                versions: Default::default(),
                round: None,
                tracker: tracker.clone(),
            };
            streams.spawn_local(sidecar.run(open_limit.clone()));
        }
        match streams.join_next().await {
            Some(result) => result?,
            None => bail!("the generator has no streams"),
        }
    })
}

/// Collects the ACK times of each round.
struct AckTracker {
    count: usize,
    rounds: Vec<Vec<u64>>,
    /// Whether a closed stream has been logged. The other ten thousand would repeat the error.
    logged: bool,
}

impl AckTracker {
    fn new(count: usize) -> Self {
        Self {
            count,
            rounds: Vec::new(),
            logged: false,
        }
    }

    fn log_close(&mut self, failure: &anyhow::Error) {
        if !std::mem::replace(&mut self.logged, true) {
            eprintln!("first stream to close: {failure:#}");
        }
    }

    fn record_ack(&mut self, number: usize) -> anyhow::Result<()> {
        if self.rounds.len() <= number {
            self.rounds.resize_with(number + 1, Vec::new);
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros();
        self.rounds[number].push(u64::try_from(now)?);
        if self.rounds[number].len() == self.count {
            let acknowledged = std::mem::take(&mut self.rounds[number]);
            let round = RoundReport {
                number,
                acknowledged,
            };
            print(&serde_json::to_string(&round)?);
        }
        Ok(())
    }
}

#[allow(
    clippy::print_stdout,
    reason = "the benchmark reads results from stdout"
)]
pub(crate) fn print(line: &str) {
    println!("{line}");
}

/// One xDS client, across reconnects.
struct FakeSidecar {
    tls: Arc<ClientConfig>,
    servers: Vec<SocketAddr>,
    node: String,
    /// The name and version of its resource of each type, in the order of `RESOURCE_TYPES`.
    versions: [Option<(String, String)>; RESOURCE_TYPES.len()],
    /// The last round that it finished.
    round: Option<usize>,
    tracker: Rc<RefCell<AckTracker>>,
}

impl FakeSidecar {
    async fn run(mut self, open_limit: Arc<Semaphore>) -> anyhow::Result<()> {
        let mut permit = Some(open_limit.acquire_owned().await?);
        let mut server = self.servers[0];
        loop {
            // The benchmark closes streams on purpose, so try another server.
            if let Err(failure) = self.run_stream(server, &mut permit).await {
                self.tracker.borrow_mut().log_close(&failure);
            }
            let backoff = rand::random_range(BACKOFF_MS);
            tokio::time::sleep(Duration::from_millis(backoff)).await;
            // Choose at random, as a sidecar does.
            server = self.servers[rand::random_range(0..self.servers.len())];
        }
    }

    /// Runs one stream until it closes.
    async fn run_stream(
        &mut self,
        server: SocketAddr,
        permit: &mut Option<OwnedSemaphorePermit>,
    ) -> anyhow::Result<()> {
        let mut stream = XdsStream::open(self.tls.clone(), server).await?;
        for request in self.initial_requests() {
            stream.send(&request)?;
        }
        loop {
            let response = stream.response().await?;
            stream.send(&xds_stream::ack(&response))?;
            if self.apply(&response) {
                let next = self.round.map_or(0, |round| round + 1);
                self.round = Some(next);
                self.tracker.borrow_mut().record_ack(next)?;
                permit.take();
            }
        }
    }

    /// Returns the first requests of a stream, with the versions that the client has.
    fn initial_requests(&self) -> Vec<DeltaDiscoveryRequest> {
        let request = |(index, kind): (usize, &TypeUrl)| {
            let names: &[&str] = match kind {
                TypeUrl::Listener => &[LISTENER],
                _ => &[],
            };
            DeltaDiscoveryRequest {
                node: (index == 0).then(|| xds_stream::node(&self.node, "client")),
                initial_resource_versions: self.versions[index].iter().cloned().collect(),
                ..xds_stream::subscribe(*kind, names)
            }
        };
        RESOURCE_TYPES.iter().enumerate().map(request).collect()
    }

    /// Applies a response. Returns whether it finishes a round, by completing the initial config or
    /// changing the endpoints.
    fn apply(&mut self, response: &DeltaDiscoveryResponse) -> bool {
        let index = RESOURCE_TYPES
            .iter()
            .position(|kind| kind.as_str() == response.type_url);
        let (Some(index), Some(resource)) = (index, response.resources.first()) else {
            return false;
        };
        let new = Some((resource.name.clone(), resource.version.clone()));
        let changed = self.versions[index] != new;
        self.versions[index] = new;
        let complete = self.versions.iter().all(Option::is_some);
        match self.round {
            None => complete,
            Some(_) => changed && RESOURCE_TYPES[index] == TypeUrl::Endpoints,
        }
    }
}
