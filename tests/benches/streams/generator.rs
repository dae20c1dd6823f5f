//! The generator: streams in a process of its own, each acknowledging everything over its own TLS connection, and coming back when its
//! controller dies. It tells on standard output, a line a round, when each stream's acknowledgement went out.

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

/// The listener that leads to the service whose endpoints change.
const LISTENER: &str = "out/app.bench:80";
/// What one listener's closure is made of.
const RESOURCE_TYPES: [TypeUrl; 4] = [
    TypeUrl::Listener,
    TypeUrl::Cluster,
    TypeUrl::Endpoints,
    TypeUrl::Route,
];
/// Opened side by side at first: only the return after a controller's death is a storm.
const OPEN_CONCURRENCY: usize = 64;
/// Between two attempts, with jitter: what the sidecar's own backoff is after some failures.
const BACKOFF_MS: std::ops::Range<u64> = 50..1000;

/// What a generator is to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct GeneratorPlan {
    /// The file with certificate and key.
    pub(crate) identity: PathBuf,
    /// Whom to call, the first first.
    pub(crate) servers: Vec<SocketAddr>,
    /// The number of its first stream.
    pub(crate) first: usize,
    /// How many streams it has.
    pub(crate) count: usize,
}

/// A round is over: every stream has acknowledged once more. Round 0 is the closure, each further one a change of endpoints.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoundReport {
    pub(crate) number: usize,
    /// Microseconds of Unix time at which each acknowledgement was given to its connection.
    pub(crate) acknowledged: Vec<u64>,
}

/// Runs until it is killed.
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
            None => bail!("it has no streams"),
        }
    })
}

/// Who has acknowledged what.
struct AckTracker {
    count: usize,
    rounds: Vec<Vec<u64>>,
    /// Whether an end of a stream was told; ten thousand say the same.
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
            eprintln!("the first stream to end: {failure:#}");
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
    reason = "standard output is the way to the bench"
)]
pub(crate) fn print(line: &str) {
    println!("{line}");
}

/// One client, through all of its streams.
struct FakeSidecar {
    tls: Arc<ClientConfig>,
    servers: Vec<SocketAddr>,
    node: String,
    /// Name and version of what it holds, by type, in the order of `CLOSURE`.
    versions: [Option<(String, String)>; RESOURCE_TYPES.len()],
    /// The last round that it has ended.
    round: Option<usize>,
    tracker: Rc<RefCell<AckTracker>>,
}

impl FakeSidecar {
    async fn run(mut self, open_limit: Arc<Semaphore>) -> anyhow::Result<()> {
        let mut permit = Some(open_limit.acquire_owned().await?);
        let mut server = self.servers[0];
        loop {
            // An end is what this bench makes: the next server is asked.
            if let Err(failure) = self.run_stream(server, &mut permit).await {
                self.tracker.borrow_mut().log_close(&failure);
            }
            let backoff = rand::random_range(BACKOFF_MS);
            tokio::time::sleep(Duration::from_millis(backoff)).await;
            // As a sidecar draws.
            server = self.servers[rand::random_range(0..self.servers.len())];
        }
    }

    /// One stream, until it ends.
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

    /// Its first requests, with what it holds.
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

    /// Takes a response. Whether it ends a round: it completes the closure, or brings other endpoints.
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
