//! Detection of a controller that has died or is partitioned.
//!
//! A partitioned controller does not fail a request; it stalls. So while a request is slow, the
//! CLI probes whether its controller has contact with a quorum. It abandons the request only if
//! another controller proves that contact first. A slow request to a healthy controller is thus
//! never duplicated, and requests that need no quorum still work when there is none.

use std::error::Error;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use xds_api::generated::maille::v1 as api;

use super::{Client, Cluster, Endpoint, is_retriable};

/// The head start of one controller over the next, as in Happy Eyeballs (RFC 8305). A healthy
/// controller usually responds within it, so that no other is contacted.
pub(super) const HEAD_START: Duration = Duration::from_millis(250);
/// The interval between the probes of a healthy controller during a long request.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of sending a request to one controller.
pub(super) enum Attempt<T> {
    /// The controller responded, or the connection failed.
    Finished(Result<T, Status>),
    /// The controller stalled, and the endpoint with this index is healthy.
    Abandoned(usize),
}

impl Cluster {
    /// Sends a repeatable request to the endpoint with the index `index`.
    pub(super) async fn attempt<T>(
        &self,
        index: usize,
        head_start: Duration,
        deadline: Instant,
        request: &impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Attempt<T> {
        let endpoint = &self.endpoints[index];
        let client = tokio::select! {
            biased;
            connected = endpoint.connect(deadline) => match connected {
                Ok(client) => client,
                Err(status) => return Attempt::Finished(Err(status)),
            },
            other = self.healthy_other(index, head_start, deadline) => return Attempt::Abandoned(other),
        };
        tokio::select! {
            biased;
            response = endpoint.exchange(deadline, request(client.clone())) => {
                Attempt::Finished(response)
            }
            other = self.watch(index, client, head_start, deadline) => {
                endpoint.disconnect();
                Attempt::Abandoned(other)
            }
        }
    }

    /// Probes the controller of a slow request. Returns only if another controller is healthier.
    async fn watch(
        &self,
        index: usize,
        client: Client,
        head_start: Duration,
        deadline: Instant,
    ) -> usize {
        if self.endpoints.len() == 1 {
            return std::future::pending().await;
        }
        sleep(head_start).await;
        loop {
            let healthy = async {
                while !has_quorum(client.clone()).await {
                    sleep(HEAD_START).await;
                }
            };
            tokio::select! {
                biased;
                () = healthy => sleep(PROBE_INTERVAL).await,
                other = self.healthy_other(index, head_start, deadline) => return other,
            }
        }
    }

    /// Waits for `head_start`, then until any endpoint but `index` is healthy.
    async fn healthy_other(&self, index: usize, head_start: Duration, deadline: Instant) -> usize {
        sleep(head_start).await;
        let count = self.endpoints.len();
        let others = (1..count).map(|offset| (index + offset) % count);
        self.first_healthy(others.collect(), deadline).await
    }

    /// Probes the `candidates`, each with a head start over the next, until one is healthy.
    pub(super) async fn first_healthy(&self, candidates: Vec<usize>, deadline: Instant) -> usize {
        let mut probes = FuturesUnordered::new();
        for (rank, index) in (0u32..).zip(candidates) {
            probes.push(async move {
                sleep(HEAD_START * rank).await;
                let endpoint = &self.endpoints[index];
                loop {
                    if let Ok(client) = endpoint.connect(deadline).await {
                        if has_quorum(client).await {
                            return index;
                        }
                        endpoint.disconnect();
                    }
                    sleep(HEAD_START).await;
                }
            });
        }
        match probes.next().await {
            Some(index) => index,
            None => std::future::pending().await,
        }
    }
}

/// Probes a controller. One that rejects the probe counts as healthy: it is reachable, and will
/// respond to the real request in the same way.
async fn has_quorum(mut client: Client) -> bool {
    let probe = client.await_change(api::AwaitChangeRequest::default());
    match probe.await {
        Ok(_) => true,
        Err(status) => !is_retriable(&status) && status.source().is_none(),
    }
}

/// Reports a broken connection as `Unavailable`; tonic reports it as `Unknown` or `Internal`.
/// Also explains an unknown RPC, whose status has no message.
pub(super) fn classify(endpoint: &Endpoint, status: Status) -> Status {
    if status.code() == Code::Unimplemented {
        return Status::unimplemented(format!(
            "the controller at {endpoint} is too old for this request; upgrade it, or use a CLI of its version"
        ));
    }
    // Only a status that was created locally has a source.
    let chain = std::iter::successors(status.source(), |&error| error.source());
    let Some(cause) = chain.last() else {
        return status;
    };
    // A TLS alert: the controller rejects the certificate, and so would the others.
    let kind = cause.downcast_ref().map(std::io::Error::kind);
    if kind == Some(ErrorKind::InvalidData) {
        return Status::unauthenticated(format!("{endpoint} rejected the TLS connection: {cause}"));
    }
    let mut lost = Status::unavailable(format!("lost the connection to {endpoint}: {cause}"));
    lost.set_source(Arc::new(status));
    lost
}

/// Returns whether the connection broke after the request was sent, so that the request may or may
/// not have taken effect.
pub fn is_connection_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.source().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_rpc_names_the_controller_and_the_remedy() {
        let endpoint = Endpoint::Socket("admin.sock".into());
        let status = classify(&endpoint, Status::unimplemented(""));
        assert_eq!(status.code(), Code::Unimplemented);
        let message = status.message();
        let expected = "admin.sock is too old for this request; upgrade it";
        assert!(message.contains(expected), "{message}");
    }
}
