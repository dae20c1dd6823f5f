//! Runs a [`StreamLoad`] through all contenders. Each has its own server.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use maille_tests::wait;
use tokio::time::{Instant, sleep};

use crate::contender::Contender;
use crate::exchange::{Exchange, ExchangeServer};
use crate::incident::{Network, StreamLoad};
use crate::report::{Completion, Outcome};
use crate::testbed::{READY_TIMEOUT, Testbed};

/// A client gives up after twice the time of the longest direct exchange.
const TIMEOUT: Duration = Duration::from_secs(40);
/// All connections are open after this time.
const OPENING_TIME: Duration = Duration::from_secs(2);

/// Returns the outcomes of [`Contender::ALL`].
pub(crate) async fn run(testbed: &Testbed, load: &StreamLoad) -> anyhow::Result<Vec<Outcome>> {
    let mut runs = Vec::new();
    for contender in Contender::ALL {
        let start = ExchangeServer::start(contender.application());
        let server = testbed.servers[0].run(start).await?;
        let (client, target) = (&testbed.clients[0], testbed.targets(contender)[0]);
        let call = move |exchange: Exchange| exchange.call(target, Arc::clone(&server));
        let ping = async || client.run(call(Exchange::Ping)).await;
        wait::until(&format!("{contender:?} responds"), READY_TIMEOUT, ping).await?;
        runs.push(async move {
            let mut streams = Vec::new();
            for &(count, exchange) in load.exchanges {
                for _ in 0..count {
                    let stream = Completion::measure(Instant::now(), TIMEOUT, call(exchange));
                    streams.push(client.run(async { Ok(stream.await) }));
                }
            }
            try_join_all(streams).await.map(Outcome)
        });
    }
    if !load.is_heavy {
        return disturb(testbed, load.network, try_join_all(runs)).await;
    }
    let mut outcomes = Vec::new();
    for run in runs {
        outcomes.push(disturb(testbed, load.network, run).await?);
    }
    Ok(outcomes)
}

/// Runs `traffic` while the network drops packets as `network` specifies.
async fn disturb<T>(
    testbed: &Testbed,
    network: Network,
    traffic: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    if let Network::PausesFirst(_) = network {
        testbed.set_partitioned(true).await?;
    }
    let faults = async {
        if let Network::PausesLater(_) | Network::Fails = network {
            sleep(OPENING_TIME).await;
            testbed.set_partitioned(true).await?;
        }
        if let Network::PausesFirst(pause) | Network::PausesLater(pause) = network {
            sleep(pause).await;
            testbed.set_partitioned(false).await?;
        }
        Ok(())
    };
    Ok(tokio::try_join!(traffic, faults)?.0)
}
