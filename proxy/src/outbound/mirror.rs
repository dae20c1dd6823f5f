//! Copies of requests: sent beside them, never waited for, their answers thrown away.

use super::connection::Connection;
use super::destination::{BoundBackend, Cluster};
use super::request::{AttemptLimits, attempt};
use crate::http::{Body, BodyCopy, Interim, Login, Uncopied, Upgrade};
use crate::metrics::Metrics;
use http::Request;
use http::request::Parts;
use http_body::Body as _;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Copies to one mirror at once from one worker, each with a body of up to 64 KiB. What is beyond is left out.
pub(super) const UNDER_WAY: usize = 64;
/// From the request's head to the end of the copy's answer: a mirror that is slow holds up copies no longer.
const LIMIT: Duration = Duration::from_secs(15);

/// Who gets copies of the requests that a route takes.
#[derive(Debug)]
pub(super) struct Mirror {
    to: BoundBackend,
    per_million: u32,
    room: Arc<Semaphore>,
}

/// A copy on its way.
struct Sending {
    cluster: Arc<Cluster>,
    parts: Parts,
    copy: BodyCopy,
    key: u64,
}

/// Has a request copied to every mirror that wants it. It goes on with the body that comes back.
pub(super) fn copy(
    connection: &Connection,
    service: &Arc<str>,
    mirrors: &[Mirror],
    parts: &Parts,
    body: Body,
) -> Body {
    // What follows an upgrade is a conversation, and takes two.
    if mirrors.is_empty() || parts.extensions.get::<Upgrade>().is_some() {
        return body;
    }
    let wanted = mirrors.iter().filter(|mirror| mirror.wants());
    wanted.fold(body, |body, mirror| {
        mirror.copy(connection, service, parts, body)
    })
}

impl Mirror {
    /// `room` is shared by all routes that copy to the same backend.
    pub(super) fn new(to: BoundBackend, per_million: u32, room: Arc<Semaphore>) -> Self {
        Self {
            to,
            per_million,
            room,
        }
    }

    pub(super) fn backend(&self) -> &BoundBackend {
        &self.to
    }

    fn wants(&self) -> bool {
        rand::random_range(0..1_000_000) < self.per_million
    }

    fn copy(&self, connection: &Connection, service: &Arc<str>, parts: &Parts, body: Body) -> Body {
        let (metrics, backend) = (&connection.outbound.shared.metrics, self.to.name.clone());
        let Some(cluster) = self.to.cluster.clone() else {
            metrics.mirrored(service, &backend, "failed");
            return body;
        };
        let Ok(room) = self.room.clone().try_acquire_owned() else {
            metrics.mirrored(service, &backend, "overloaded");
            return body;
        };
        let mut parts = parts.clone();
        Interim::forget(&mut parts);
        // The connection is for the client's own requests, one after the other.
        parts.extensions.remove::<Login>();
        let (body, copy) = BodyCopy::of(body);
        let sending = Sending {
            key: cluster.key(connection.client, &parts),
            cluster,
            parts,
            copy,
        };
        let (metrics, service): (Metrics, _) = (metrics.clone(), service.clone());
        connection.outbound.shared.tasks.spawn(async move {
            let sent = tokio::time::timeout(LIMIT, sending.run()).await;
            metrics.mirrored(&service, &backend, sent.unwrap_or("timed_out"));
            drop(room);
        });
        body
    }
}

impl Sending {
    /// Answers what became of it.
    async fn run(self) -> &'static str {
        let body = match self.copy.whole().await {
            Ok(body) => body,
            Err(Uncopied::TooLarge) => return "body_too_large",
            Err(Uncopied::BrokenOff) => return "broken_off",
        };
        let Ok(_permit) = self.cluster.request() else {
            return "overloaded";
        };
        let request = Request::from_parts(self.parts, body);
        let Some(lease) = self.cluster.pick(Instant::now(), self.key, &[]) else {
            return "failed";
        };
        let trying = attempt(
            &self.cluster,
            lease,
            request,
            None,
            AttemptLimits::default(),
            None,
        );
        let (Ok(response), _served) = trying.await else {
            return "failed";
        };
        let mut answer = response.into_body();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut answer).poll_frame(context)).await {
            if frame.is_err() {
                return "failed";
            }
        }
        "answered"
    }
}
