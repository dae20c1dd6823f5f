//! Continuous writers. Each writes small, uniquely named objects to one controller, and records
//! which were acknowledged and when.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Failure, FailureContext, Outcome};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::{Code, Status};
use xds_api::generated::maille::v1 as api;

use crate::controllers::DemoCluster;
use crate::demo::{self, NAMESPACE};

/// The timeout of one attempt. The retry uses the same sequence number.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Short, because it limits the resolution of the measured failover time.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The delay after a write. A few dozen writes a second are enough to detect a loss.
const WRITE_INTERVAL: Duration = Duration::from_millis(15);

#[derive(Clone, Debug)]
struct AckedWrite {
    name: String,
    /// When the attempt that was acknowledged began.
    started: Instant,
    acked_at: Instant,
}

/// State shared by the writers.
#[derive(Debug, Default)]
struct WriterState {
    acknowledged: RefCell<Vec<AckedWrite>>,
    attempts: Cell<u64>,
    stopping: Cell<bool>,
    fatal_error: RefCell<Option<Status>>,
}

/// The running writers, one per controller.
#[derive(Debug)]
pub(super) struct Writers {
    state: Rc<WriterState>,
    tasks: Vec<JoinHandle<()>>,
}

/// The final counts of the writes.
#[derive(Debug)]
pub(super) struct WriteStats {
    pub(super) acknowledged: u64,
    pub(super) attempts: u64,
    /// Acknowledged writes that are missing on some controller.
    pub(super) lost: Vec<String>,
}

impl Writers {
    /// Starts the writers. Must run within a `LocalSet`.
    pub(super) fn start(controllers: &DemoCluster, label: &str) -> Writers {
        let state = Rc::new(WriterState::default());
        let tasks = (0..controllers.members.len())
            .map(|index| {
                let cluster = controllers.single(index, ATTEMPT_TIMEOUT);
                let prefix = format!("{label}-{index}");
                tokio::task::spawn_local(write(cluster, prefix, Rc::clone(&state)))
            })
            .collect();
        Writers { state, tasks }
    }

    /// Returns the earliest acknowledgement of a write sent after `since`, if any.
    pub(super) fn first_ack_after(&self, since: Instant) -> Option<Instant> {
        let acknowledged = self.state.acknowledged.borrow();
        let later = acknowledged.iter().filter(|write| write.started >= since);
        later.map(|write| write.acked_at).min()
    }

    /// Stops the writers, and verifies every acknowledged write on every controller.
    pub(super) async fn stop(self, controllers: &DemoCluster) -> Outcome<WriteStats> {
        self.state.stopping.set(true);
        for task in self.tasks {
            task.await.context("a writer task failed")?;
        }
        if let Some(status) = self.state.fatal_error.borrow_mut().take() {
            return Err(Failure::from_status("a test write was rejected", &status));
        }
        let names = self
            .state
            .acknowledged
            .borrow()
            .iter()
            .map(|write| write.name.clone())
            .collect::<BTreeSet<_>>();
        let mut lost = BTreeSet::new();
        for index in 0..controllers.members.len() {
            let stored = stored_names(&controllers.single(index, Duration::from_secs(20))).await?;
            lost.extend(names.difference(&stored).cloned());
        }
        Ok(WriteStats {
            acknowledged: names.len() as u64,
            attempts: self.state.attempts.get(),
            lost: lost.into_iter().collect(),
        })
    }
}

async fn write(cluster: Cluster, prefix: String, state: Rc<WriterState>) {
    let mut sequence = 0;
    while !state.stopping.get() {
        sequence += 1;
        let name = format!("{prefix}-{sequence}");
        let documents = vec![api::Document {
            file: name.clone(),
            text: json!(demo::test_object(&name)).to_string(),
        }];
        let request = api::ApplyRequest {
            documents,
            dry_run: false,
            client: cluster.client_id().to_string(),
            sequence,
            ..Default::default()
        };
        loop {
            let started = Instant::now();
            state.attempts.set(state.attempts.get() + 1);
            let call = async |mut client: Client| client.apply(request.clone()).await;
            match cluster.call_once(call).await {
                Ok(_) => {
                    state.acknowledged.borrow_mut().push(AckedWrite {
                        name,
                        started,
                        acked_at: Instant::now(),
                    });
                    break;
                }
                Err(status) if !is_transient(&status) => {
                    state.fatal_error.borrow_mut().get_or_insert(status);
                    return;
                }
                // An unacknowledged write may or may not be stored.
                Err(_) if state.stopping.get() => return,
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Returns whether an error is caused by the cluster's state rather than by the write.
fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::Cancelled
            | Code::Unknown
    )
}

/// Returns the names of the written objects that one controller stores.
async fn stored_names(cluster: &Cluster) -> Outcome<BTreeSet<String>> {
    let request = api::GetRequest {
        kind: "Workload".into(),
        namespace: NAMESPACE.into(),
        consistency: api::Consistency::Consistent.into(),
        ..Default::default()
    };
    let call = async |mut client: Client| client.get(request.clone()).await;
    let context = "cannot read back the test writes";
    let objects = cluster.request(context, call).await?.objects;
    Ok(objects.into_iter().map(|object| object.name).collect())
}
