//! Clients that read and write registers, and record each operation. A register is a Service, and
//! its value is a label.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use maille_tests::admin::Client;
use maille_tests::mesh::{NAMESPACE, service};
use maille_tests::{cluster, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use xds_api::maille::v1::{Consistency, GetRequest};

use crate::history::{History, Operation};

/// Few registers, so that operations conflict.
const KEYS: u32 = 3;
/// Each controller has a writer and two readers. Separate readers keep querying a deposed leader
/// while its writes hang.
const ROLES: [Role; 3] = [Role::Writer, Role::Reader, Role::Reader];
/// Longer than most faults, so that requests also span their end.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const WRITES_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest pause between two operations of a client. It bounds the size of the history.
const MAX_PAUSE_MILLIS: u64 = 60;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Reader,
    Writer,
}

pub(crate) async fn connect(socket: &Path) -> anyhow::Result<Client> {
    Ok(Client::connect(format!("unix://{}", socket.display())).await?)
}

/// The running clients.
pub(crate) struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<Vec<Operation>>,
}

struct Shared {
    consistency: Consistency,
    epoch: Instant,
    /// No value is written twice.
    last_value: AtomicU64,
    acknowledged: AtomicU64,
    is_stopped: AtomicBool,
}

impl Clients {
    pub(crate) fn start(sockets: Vec<PathBuf>, consistency: Consistency, seed: u64) -> Clients {
        let shared = Arc::new(Shared {
            consistency,
            epoch: Instant::now(),
            last_value: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            is_stopped: AtomicBool::new(false),
        });
        let mut seeds = StdRng::seed_from_u64(seed);
        let mut tasks = JoinSet::new();
        for socket in sockets {
            for role in ROLES {
                let random = StdRng::seed_from_u64(seeds.random());
                tasks.spawn(Arc::clone(&shared).run(role, socket.clone(), random));
            }
        }
        Clients { shared, tasks }
    }

    /// Waits until `count` writes have been acknowledged.
    pub(crate) async fn wait_for_writes(&self, count: u64) -> anyhow::Result<()> {
        wait::until("writes are acknowledged", WRITES_TIMEOUT, async || {
            let acknowledged = self.shared.acknowledged.load(Ordering::Relaxed);
            wait::ensure(acknowledged >= count, acknowledged)
        })
        .await
    }

    pub(crate) async fn stop(self) -> History {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        History::new(self.tasks.join_all().await.concat())
    }
}

impl Shared {
    async fn run(
        self: Arc<Self>,
        role: Role,
        socket: PathBuf,
        mut random: StdRng,
    ) -> Vec<Operation> {
        let mut operations = Vec::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(
                random.random_range(0..MAX_PAUSE_MILLIS),
            ))
            .await;
            let Ok(Ok(mut client)) = timeout(REQUEST_TIMEOUT, connect(&socket)).await else {
                continue;
            };
            let key = random.random_range(0..KEYS);
            operations.extend(match role {
                Role::Reader => self.read(&mut client, key).await.ok(),
                Role::Writer => Some(self.write(&mut client, key).await),
            });
        }
        operations
    }

    /// A read that fails has no effect, so it is not part of the history.
    async fn read(&self, client: &mut Client, key: u32) -> anyhow::Result<Operation> {
        let request = GetRequest {
            kind: "Service".to_owned(),
            namespace: NAMESPACE.to_owned(),
            name: format!("key-{key}"),
            consistency: self.consistency.into(),
            ..GetRequest::default()
        };
        let called = self.now();
        let response = timeout(REQUEST_TIMEOUT, client.get(request)).await??;
        let value = match response.get_ref().objects.first() {
            Some(object) => value_of(&object.json).expect("every write sets the label"),
            None => 0,
        };
        Ok(Operation {
            key,
            is_write: false,
            value,
            called,
            returned: self.now(),
        })
    }

    async fn write(&self, client: &mut Client, key: u32) -> Operation {
        let value = self.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        let mut object = service(&format!("key-{key}"), "none", "tcp");
        object["metadata"]["labels"] = json!({"value": value.to_string()});
        let called = self.now();
        let outcome = timeout(REQUEST_TIMEOUT, cluster::apply(client, &object.to_string())).await;
        let returned = if matches!(outcome, Ok(Ok(_))) {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            self.now()
        } else {
            Operation::NEVER
        };
        Operation {
            key,
            is_write: true,
            value,
            called,
            returned,
        }
    }

    fn now(&self) -> i64 {
        i64::try_from(self.epoch.elapsed().as_nanos()).expect("a run is shorter than centuries")
    }
}

fn value_of(service: &str) -> Option<u64> {
    let service: Value = serde_json::from_str(service).ok()?;
    service["metadata"]["labels"]["value"]
        .as_str()?
        .parse()
        .ok()
}
