//! Streams of random protocol, size, direction and pace complete as they do without the mesh.
//!
//! Stalled streams resume only after all others have completed, so a stream that waits for a
//! stalled one fails the test. The applications' HTTP/2 windows must stay fixed throughout.
//! `FLOW_SEED` selects the first mix. Each further one adds 1.

mod plan;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::try_join_all;
use maille_tests::tier;
use tokio::task::{self, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::application::{Client, Pipe, Stream};
use crate::testbed::{Entry, Setup, direct_client, test_entries};
use plan::{Pace, StreamPlan, TransferPlan};

test_entries!(streams_that_complete_directly_complete_meshed, check());

async fn check(entry: Entry) -> anyhow::Result<()> {
    let first = tier::seed("FLOW_SEED");
    let (direct, testbed) = (direct_client()?, Setup::new(entry).start().await?);
    for round in 0..tier::short_or_full(1, 20) {
        let seed = first.wrapping_add(round);
        for (way, client) in [("direct", &direct), ("meshed", &testbed.client)] {
            run(client, seed)
                .await
                .with_context(|| format!("FLOW_SEED={seed}, {way}"))?;
        }
        for credit in [&testbed.client.credit, testbed.client.server_credit()] {
            credit
                .ensure_fixed()
                .with_context(|| format!("FLOW_SEED={seed}"))?;
        }
    }
    Ok(())
}

/// Runs one mix. Fails unless every stream delivers exactly its bytes.
pub(crate) async fn run(client: &Client, seed: u64) -> anyhow::Result<()> {
    let (stall, mut stalled) = (CancellationToken::new(), RunningStreams::default());
    let started = Instant::now();
    for (number, wave) in plan::generate(seed).into_iter().enumerate() {
        let open =
            |plan: &StreamPlan| client.open(plan.protocol, [plan.upload.size, plan.download.size]);
        let streams = try_join_all(wave.iter().map(open)).await?;
        let mut flowing = RunningStreams::default();
        for (stream, plan) in streams.into_iter().zip(wave) {
            let group = if plan.stalls() {
                &mut stalled
            } else {
                &mut flowing
            };
            let task = group.tasks.spawn(run_stream(stream, plan, stall.clone()));
            group.plans.insert(task.id(), plan);
        }
        flowing
            .join(client, Duration::ZERO)
            .await
            .with_context(|| format!("wave {number}"))?;
        client.progress.await_backpressure().await?;
    }
    stall.cancel();
    let resumed = stalled.join(client, started.elapsed());
    resumed.await.context("after the stall")
}

#[derive(Default)]
struct RunningStreams {
    tasks: JoinSet<anyhow::Result<()>>,
    plans: HashMap<task::Id, StreamPlan>,
}

impl RunningStreams {
    /// Waits for all streams, which have stalled for at most `stall`. An error includes the plan of
    /// one that failed or is blocked.
    async fn join(mut self, client: &Client, stall: Duration) -> anyhow::Result<()> {
        while let Some(&example) = self.plans.values().next() {
            let next = async { Ok(self.tasks.join_next_with_id().await.context("no task")??) };
            let next = client.progress.unless_blocked_after(stall, next).await;
            let count = self.plans.len();
            let (id, result) =
                next.with_context(|| format!("{count} streams, such as {example:?}"))?;
            result.with_context(|| format!("{:?}", self.plans[&id]))?;
            self.plans.remove(&id);
        }
        Ok(())
    }
}

async fn run_stream(
    mut stream: Stream,
    plan: StreamPlan,
    stall: CancellationToken,
) -> anyhow::Result<()> {
    let upload = async {
        transfer(&mut stream.upload, plan.upload, &stall)
            .await
            .context("upload")
    };
    let download = async {
        transfer(&mut stream.download, plan.download, &stall)
            .await
            .context("download")
    };
    if plan.protocol.is_duplex() {
        tokio::try_join!(upload, download).map(drop)
    } else {
        upload.await?;
        download.await
    }
}

async fn transfer(
    pipe: &mut Pipe,
    plan: TransferPlan,
    stall: &CancellationToken,
) -> anyhow::Result<()> {
    pipe.sender.message_size = plan.message_size;
    let send = async {
        for position in stops(plan.sender, plan.size) {
            pipe.sender.send_to(position).await?;
            pause(plan.sender, stall).await;
        }
        pipe.sender.finish().await
    };
    let receive = async {
        for position in stops(plan.receiver, plan.size) {
            pipe.receiver.receive_to(position).await?;
            pause(plan.receiver, stall).await;
        }
        pipe.receiver.finish().await
    };
    tokio::try_join!(send, receive).map(drop)
}

/// Returns the positions at which one side of a transfer pauses.
fn stops(pace: Pace, size: usize) -> Vec<usize> {
    match pace {
        Pace::Fast => Vec::new(),
        Pace::Slow { steps, .. } => (1..=steps).map(|step| size * step / steps).collect(),
        Pace::StallAt(position) => vec![position],
    }
}

async fn pause(pace: Pace, stall: &CancellationToken) {
    match pace {
        Pace::Fast => {}
        Pace::Slow { pause, .. } => tokio::time::sleep(pause).await,
        Pace::StallAt(_) => stall.cancelled().await,
    }
}
