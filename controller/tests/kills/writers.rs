//! Load generator: each writer continuously creates objects through any controller that responds,
//! and counts the acknowledged writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use tokio::task::JoinSet;
use tonic::Code;
use xds_api::maille::v1::{ApplyRequest, Document};

use crate::admin::Client;
use crate::cluster::TIMEOUT;

/// Every Nth write is a service, so that resources of every type exist.
const SERVICE_EVERY: u64 = 50;
/// Delay before trying the next controller after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The running writer tasks.
#[derive(Debug)]
pub struct Writers {
    counts: Arc<AckCounts>,
    tasks: JoinSet<anyhow::Result<()>>,
}

/// The acknowledged writes: for each writer, the number of its first objects.
#[derive(Debug)]
pub struct AckCounts {
    acknowledged: Vec<AtomicU64>,
    is_stopped: AtomicBool,
}

impl AckCounts {
    /// Returns the sum over all writers.
    pub fn total(&self) -> u64 {
        self.acknowledged
            .iter()
            .map(|count| count.load(Ordering::SeqCst))
            .sum()
    }

    /// Returns the namespace and name of every acknowledged object.
    pub fn objects(&self) -> impl Iterator<Item = (String, String)> + '_ {
        self.acknowledged
            .iter()
            .enumerate()
            .flat_map(|(writer, count)| {
                (0..count.load(Ordering::SeqCst))
                    .map(move |number| (namespace(writer), name(number)))
            })
    }
}

impl Writers {
    /// Starts `count` writers.
    pub fn start(count: usize, clients: &[Client]) -> Self {
        let counts = Arc::new(AckCounts {
            acknowledged: (0..count).map(|_| AtomicU64::new(0)).collect(),
            is_stopped: AtomicBool::new(false),
        });
        let mut tasks = JoinSet::new();
        for writer in 0..count {
            tasks.spawn(write(writer, clients.to_vec(), counts.clone()));
        }
        Self { counts, tasks }
    }

    /// Returns the number of writes acknowledged so far.
    pub fn total(&self) -> u64 {
        self.counts.total()
    }

    /// Waits until `total` writes are acknowledged.
    pub async fn wait_for(&mut self, total: u64) -> anyhow::Result<()> {
        let mut progress = (self.total(), Instant::now());
        while self.total() < total {
            if let Some(result) = self.tasks.try_join_next() {
                result??;
                bail!("a writer exited early");
            }
            if self.total() > progress.0 {
                progress = (self.total(), Instant::now());
            }
            ensure!(
                progress.1.elapsed() < TIMEOUT,
                "no write was acknowledged for {TIMEOUT:?}"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Stops the writers once their current writes finish.
    pub async fn stop(mut self) -> anyhow::Result<Arc<AckCounts>> {
        self.counts.is_stopped.store(true, Ordering::SeqCst);
        while let Some(result) = self.tasks.join_next().await {
            result??;
        }
        Ok(self.counts)
    }
}

async fn write(
    writer: usize,
    mut clients: Vec<Client>,
    counts: Arc<AckCounts>,
) -> anyhow::Result<()> {
    let first = writer % clients.len();
    clients.rotate_left(first);
    for number in 0.. {
        if counts.is_stopped.load(Ordering::SeqCst) {
            break;
        }
        put(&mut clients, writer, number, &counts).await?;
    }
    Ok(())
}

/// Writes one object. Retries are idempotent because they reuse the client ID and sequence number.
async fn put(
    clients: &mut [Client],
    writer: usize,
    number: u64,
    counts: &AckCounts,
) -> anyhow::Result<()> {
    let document = Document {
        file: "-".to_owned(),
        text: object(writer, number),
    };
    let request = ApplyRequest {
        documents: vec![document],
        dry_run: false,
        client: namespace(writer),
        sequence: number + 1,
        ..Default::default()
    };
    let started = Instant::now();
    loop {
        let Err(status) = clients[0].apply(request.clone()).await else {
            counts.acknowledged[writer].fetch_add(1, Ordering::SeqCst);
            return Ok(());
        };
        let is_final = matches!(
            status.code(),
            Code::InvalidArgument | Code::AlreadyExists | Code::FailedPrecondition
        );
        ensure!(!is_final, "a valid write was rejected: {status:?}");
        if counts.is_stopped.load(Ordering::SeqCst) {
            return Ok(());
        }
        ensure!(
            started.elapsed() < TIMEOUT,
            "a write was not acknowledged for {TIMEOUT:?}: {status:?}"
        );
        tokio::time::sleep(RETRY_DELAY).await;
        clients.rotate_left(1);
    }
}

fn namespace(writer: usize) -> String {
    format!("w{writer}")
}

fn name(number: u64) -> String {
    format!("n{number}")
}

fn object(writer: usize, number: u64) -> String {
    let (namespace, name) = (namespace(writer), name(number));
    // A service selects the next workload. Other workloads need no labels.
    let (selected, labels) = match number % SERVICE_EVERY {
        0 => (self::name(number + 1), String::new()),
        1 => (String::new(), format!(r#","labels":{{"app":"{name}"}}"#)),
        _ => Default::default(),
    };
    let metadata = format!(r#""metadata":{{"namespace":"{namespace}","name":"{name}"{labels}}}"#);
    if !selected.is_empty() {
        return format!(
            r#"{{"apiVersion":"v1","kind":"Service",{metadata},"spec":{{"selector":{{"app":"{selected}"}},"ports":[{{"port":80}}]}}}}"#
        );
    }
    let address = format!(
        "10.{}.{}.{}",
        writer % 256,
        number / 250 % 256,
        number % 250 + 1
    );
    format!(
        r#"{{"apiVersion":"maille.dev/v1alpha1","kind":"Workload",{metadata},"spec":{{"addresses":["{address}"]}}}}"#
    )
}
