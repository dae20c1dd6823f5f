//! An in-process Raft cluster for tests.
#![allow(clippy::unwrap_used, missing_debug_implementations)]

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::{AdvertisedAddresses, NodeId, OpenLog, Raft, RaftSettings, Timing};
use controller_core::security::peer_ca::{
    AdminCertificateSpec, AdminGrant, ClusterSecrets, PeerTls, init,
};
use controller_core::util::supervise::Supervisor;
use controller_model::command::{PutObject, WriteObjects};
use controller_model::{ApplyResult, Command, Kind, Name, ObjectKey, Proposal, State};
use controller_store::directory::DataDirectory;
use controller_store::file_system::{Disk, FileSystem};
use controller_store::log::OnFailure;

/// Timeout for every wait. Generous, because test machines are shared.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The controller names that most tests use.
pub(super) const NAMES: [&str; 3] = ["c1", "c2", "c3"];

/// Returns the settings for a test controller.
pub fn settings(name: &str, cluster: &str, expect: u32, peers: Vec<String>) -> RaftSettings {
    RaftSettings {
        name: name.to_owned(),
        cluster: cluster.to_owned(),
        trust_domain: "mesh.local".to_owned(),
        advertise: AdvertisedAddresses {
            peers: "127.0.0.1:1".into(),
            xds: format!("{name}:4700"),
            admin: format!("{name}:4702"),
        },
        peers,
        bootstrap_expect: expect,
        founding_blocker: None,
        peers_are_members: false,
        join_token: None,
        snapshot_every: 10_000,
        log_retention: 5_000,
        issuance_retention: Duration::from_secs(3_600),
        issuance_max_bytes: None,
        reserve: Some(1),
        segment_bytes: 1 << 20,
        timing: Timing::default(),
        clock: controller_core::util::clock::system_millis,
        count_pending_changes: |_| 0,
        open_log: OpenLog::segments(),
        on_failure: OnFailure(Arc::new(|error| {
            eprintln!("raft failed: {}", error.full_text())
        })),
    }
}

impl Raft {
    /// Returns this controller's node ID, once it is a member.
    pub fn node(&self) -> Option<NodeId> {
        self.core().map(|core| core.node)
    }

    /// Waits until this controller is a member, knows a leader, and has reapplied everything that
    /// it had applied before it last stopped.
    pub async fn ready(&self) {
        let mut cores = self.0.core.subscribe();
        let core = match cores.wait_for(Option::is_some).await {
            Ok(core) => core.clone(),
            Err(_) => return,
        };
        let Some(core) = core else { return };
        if let Err(error) = core.engine.wait_for_recovery(None).await {
            tracing::warn!(%error, "Raft stopped before it was ready");
        }
    }
}

/// Controllers by name, with their directories and addresses.
pub struct TestCluster {
    dir: TempDir,
    secrets: PathBuf,
    pub(super) id: String,
    pub nodes: BTreeMap<String, TestNode>,
    pub(super) configure: Box<dyn Fn(&mut RaftSettings) + Send + Sync>,
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) expect: u32,
    pub(super) supervisor: Supervisor,
}

pub struct TestNode {
    pub address: String,
    listener: Option<TcpListener>,
    pub(super) directory: PathBuf,
    pub(super) raft: Option<Raft>,
    pub(super) token: Option<String>,
}

impl Drop for TestCluster {
    /// Shuts down the runtimes. Their tasks keep the nodes alive, and would slow down other tests.
    fn drop(&mut self) {
        for raft in self.nodes.values().filter_map(|node| node.raft.as_ref()) {
            let mut runtime = raft.0.runtime.lock();
            if let Some(runtime) = runtime.take() {
                runtime.shutdown_background();
            }
        }
    }
}

impl TestCluster {
    /// Creates a cluster with the given controllers, without starting them.
    pub fn new(names: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let admin = AdminCertificateSpec {
            name: "ada".to_owned(),
            grant: AdminGrant::full_access(),
            directory: dir.path().join("admin"),
            endpoints: vec!["127.0.0.1:4702".to_owned()],
        };
        let secrets = dir.path().join("secrets");
        init(&secrets, "mesh.local", &admin, None).unwrap();
        let id = ClusterSecrets::load(&secrets)
            .unwrap()
            .cluster_id()
            .to_owned();
        let mut cluster = Self {
            dir,
            secrets,
            id,
            nodes: BTreeMap::new(),
            configure: Box::new(|_| ()),
            fs: Arc::new(Disk),
            expect: names.len() as u32,
            supervisor: Supervisor::new(),
        };
        for name in names {
            cluster.add(name);
        }
        cluster
    }

    /// Starts three controllers and waits for a leader.
    pub async fn three_nodes(
        configure: impl Fn(&mut RaftSettings) + Send + Sync + 'static,
    ) -> Self {
        let mut cluster = Self::new(&NAMES);
        cluster.configure = Box::new(configure);
        for name in NAMES {
            cluster.start(name).await;
        }
        cluster.wait_ready().await;
        cluster
    }

    /// Like `three_nodes`, with static membership. Also returns a recorder of fatal errors.
    pub async fn three_static_nodes() -> (Self, LastFailure) {
        let failures = LastFailure::default();
        let sink = failures.clone();
        let cluster = Self::three_nodes(move |settings| {
            let sink = sink.clone();
            settings.peers_are_members = true;
            settings.on_failure = OnFailure(Arc::new(move |error| {
                *sink.0.lock() = error.full_text();
            }));
        });
        (cluster.await, failures)
    }

    /// Like `three_nodes`, with short log retention and one follower stopped. Also returns its
    /// name.
    pub async fn three_nodes_one_stopped() -> (Self, &'static str) {
        let mut cluster = Self::three_nodes(compact_often).await;
        let offline = other_than(&cluster.leader().await);
        cluster.stop(offline, true).await;
        (cluster, offline)
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Adds a controller without starting it.
    pub fn add(&mut self, name: &str) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = TestNode {
            address: listener.local_addr().unwrap().to_string(),
            listener: Some(listener),
            directory: self.dir.path().join(name),
            raft: None,
            token: None,
        };
        self.nodes.insert(name.to_owned(), node);
    }

    pub async fn start(&mut self, name: &str) {
        let peers = self
            .nodes
            .values()
            .map(|node| node.address.clone())
            .collect();
        let mut settings = settings(name, &self.id, self.expect, peers);
        (self.configure)(&mut settings);
        let node = self.nodes.get_mut(name).unwrap();
        settings.advertise.peers = node.address.clone();
        settings.join_token = node.token.clone();
        let listener = match node.listener.take() {
            Some(listener) => listener,
            None => rebind(&node.address).await,
        };
        let directory = reopen(&node.directory, &self.fs).await;
        let secrets = ClusterSecrets::load(&self.secrets).unwrap();
        let tls = PeerTls::new(&secrets, &self.secrets, name, &directory.id().to_string()).unwrap();
        let stage = self.supervisor.stage("raft");
        node.raft = Some(
            Raft::start(settings, directory, listener, &tls, stage)
                .await
                .unwrap(),
        );
    }

    /// Stops a controller. With `abrupt`, it does not transfer leadership.
    pub async fn stop(&mut self, name: &str, abrupt: bool) {
        let raft = self.nodes.get_mut(name).unwrap().raft.take().unwrap();
        let is_leader = raft.leadership().borrow().is_leader;
        if is_leader && !abrupt {
            // As in a graceful shutdown, this fails if there is no other voter.
            raft.transfer_leadership(None).await.ok();
        }
        raft.stop().await;
    }

    /// Kills a controller like `kill -9`, which breaks its connections.
    pub fn crash(&mut self, name: &str) {
        let raft = self.nodes.get_mut(name).unwrap().raft.take().unwrap();
        let runtime = raft.0.runtime.lock().take();
        runtime.unwrap().shutdown_background();
    }

    pub fn raft(&self, name: &str) -> Raft {
        self.nodes[name].raft.clone().unwrap()
    }

    pub fn running(&self) -> impl Iterator<Item = (&String, &Raft)> {
        self.nodes
            .iter()
            .filter_map(|(name, node)| node.raft.as_ref().map(|raft| (name, raft)))
    }

    /// Waits until all running controllers report the same leader, and returns its name.
    pub async fn leader(&self) -> String {
        let found = wait_until("one leader", || {
            let names: Vec<String> = self
                .running()
                .map(|(_, raft)| raft.status().leader)
                .collect();
            let first = names.first()?.clone();
            let is_unanimous = !first.is_empty()
                && self.nodes.contains_key(&first)
                && names.iter().all(|name| *name == first);
            is_unanimous.then_some(first)
        });
        found.await
    }

    /// Waits until the cluster is initialized, has a leader, and has a record of each running
    /// controller.
    pub async fn wait_ready(&self) {
        wait_until("every controller to have a member record", || {
            let count = self.running().count();
            let mut states = self
                .running()
                .map(|(_, raft)| raft.state().borrow().clone());
            states
                .all(|state| !state.cluster_id().is_empty() && state.members().len() >= count)
                .then_some(())
        })
        .await;
        self.leader().await;
    }

    /// Waits until all running controllers have applied `index`, and asserts that their states
    /// match.
    pub async fn wait_converged(&self, index: u64) -> Arc<State> {
        wait_until("equal states", || {
            let states: Vec<_> = self
                .running()
                .map(|(_, raft)| raft.state().borrow().clone())
                .collect();
            let first = states.first()?.clone();
            let is_equal = states
                .iter()
                .all(|state| state.log_index() >= index && state.log_index() == first.log_index());
            if !is_equal {
                return None;
            }
            for state in &states {
                assert_eq!(
                    state.mesh_hash(),
                    first.mesh_hash(),
                    "states diverged at entry {}",
                    state.log_index()
                );
            }
            Some(first)
        })
        .await
    }
}

/// The most recent fatal error of any controller.
#[derive(Clone, Default)]
pub struct LastFailure(Arc<Mutex<String>>);

impl LastFailure {
    /// Waits for a failure that contains `expected`, then clears it.
    pub async fn wait_for(&self, expected: &str) {
        wait_until("a controller to fail", || {
            let mut text = self.0.lock();
            text.contains(expected).then(|| text.clear())
        })
        .await;
    }
}

/// Returns the first of `NAMES` other than `name`.
pub fn other_than(name: &str) -> &'static str {
    NAMES.into_iter().find(|other| *other != name).unwrap()
}

/// Polls until `attempt` returns a value. Panics on timeout.
pub async fn wait_until<T>(description: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "waited {TEST_TIMEOUT:?} for {description}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Retries until `attempt` succeeds, and panics with the last error on timeout. On a shared machine
/// an election can occur between any two steps, which causes retryable errors.
pub async fn retry_until_ok<T, E: Debug>(
    description: &str,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> T {
    let started = Instant::now();
    loop {
        let error = match attempt().await {
            Ok(value) => return value,
            Err(error) => error,
        };
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "waited {TEST_TIMEOUT:?} for {description}: {error:?}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub async fn rebind(address: &str) -> TcpListener {
    wait_until("the port to be free", || TcpListener::bind(address).ok()).await
}

pub async fn reopen(path: &Path, fs: &Arc<dyn FileSystem>) -> Arc<DataDirectory> {
    wait_until("the directory to be free", || {
        DataDirectory::open(path, fs.clone()).ok().map(Arc::new)
    })
    .await
}

/// Builds the only proposal of the client `writer`. It is retried across elections and applied
/// once.
pub fn single_proposal(writer: &str, command: Command) -> Proposal {
    Proposal {
        author: "test".into(),
        client: writer.to_owned(),
        sequence: 1,
        time_millis: 0,
        command,
    }
}

/// Builds a proposal that creates the Service `name`, with a unique client.
pub fn service_proposal(name: &str) -> Proposal {
    let json = format!(
        r#"{{"apiVersion":"v1","kind":"Service","metadata":{{"name":"{name}","namespace":"default"}},"spec":{{"ports":[{{"port":80}}],"selector":{{"app":"{name}"}}}}}}"#
    );
    let put = PutObject {
        key: ObjectKey::new(Kind::Service, Name::new("default", name)),
        json,
        expected: None,
    };
    let write = WriteObjects {
        puts: vec![put],
        deletes: vec![],
    };
    single_proposal(&format!("writer of {name}"), Command::WriteObjects(write))
}

/// Creates the Service `name` and asserts success.
pub async fn write_service(raft: &Raft, name: &str) -> ApplyResult {
    let applied = raft
        .propose(service_proposal(name))
        .await
        .unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(applied.rejection, None, "{name}");
    applied
}

/// Sets the limits that [`write_until_compacted`] needs.
pub const fn compact_often(settings: &mut RaftSettings) {
    settings.snapshot_every = 20;
    settings.log_retention = 5;
    settings.segment_bytes = 32 << 10;
}

/// Writes `w0` to `w199`, then waits until the log is compacted so far that an offline member needs
/// a snapshot. Returns the last write's index.
pub async fn write_until_compacted(raft: &Raft) -> u64 {
    let mut last = 0;
    for number in 0..200 {
        last = write_service(raft, &format!("w{number}")).await.index;
    }
    wait_until("the log to be compacted", || {
        (raft.status().purged > 100).then_some(())
    })
    .await;
    last
}

/// Waits until a joining controller is a voter.
pub async fn wait_for_promotion(raft: &Raft) {
    wait_until("the new member to become a voter", || {
        let catching_up = *raft.catching_up().borrow();
        (raft.node().is_some() && !catching_up).then_some(())
    })
    .await;
}

pub fn has_service(state: &State, name: &str) -> bool {
    let key = ObjectKey::new(Kind::Service, Name::new("default", name));
    state.mesh().stored(&key).is_some()
}
