//! The `Tap` RPC. A tap shows individual requests, so it is audited, rate-limited and expires.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};
use tracing::info;
use xds_api::maille::v1::{TapRequest, TapResponse};

use super::permissions::TAP;
use super::{Authenticator, Principal};
use crate::fleet::TrafficBackend;
use controller_core::security::tls::Caller;
use controller_core::traffic::validate_tap;
use controller_core::util::rate_limit::{Rate, RateLimiter, TokenBucket};
use controller_core::util::supervise::Stage;

/// A forgotten tap must not slow its proxies forever.
const MAX_DURATION: Duration = Duration::from_secs(3_600);
/// How long a tap continues after its user has lost the permission.
const REAUTHORIZE_INTERVAL: Duration = Duration::from_secs(30);
/// Taps that one user may start at once, and the interval at which they may start more.
const START_BURST: u32 = 30;
const START_INTERVAL: Duration = Duration::from_secs(2);

pub(super) type TapResponses = ReceiverStream<Result<TapResponse, Status>>;

#[derive(Debug, Clone)]
pub(super) struct TapHandler {
    stage: Stage,
    authenticator: Authenticator,
    backend: Arc<dyn TrafficBackend>,
    starts: Arc<RateLimiter>,
}

impl TapHandler {
    pub(super) fn new(
        stage: &Stage,
        authenticator: Authenticator,
        backend: Arc<dyn TrafficBackend>,
    ) -> Self {
        Self {
            stage: stage.clone(),
            authenticator,
            backend,
            starts: Arc::new(RateLimiter::new("taps", START_BURST)),
        }
    }

    pub(super) async fn start(&self, request: Request<TapRequest>) -> Result<TapResponses, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let request = validate_tap(request.into_inner())?;
        let principal = self.authorize(caller.as_ref(), &request).await?;
        self.starts
            .try_acquire(principal.as_str(), START_INTERVAL, Instant::now())?;
        let responses = self.backend.tap(request.clone(), principal.visibility())?;
        let TapRequest {
            target: tapped,
            from,
            to,
            filter,
            ..
        } = &request;
        info!(target: "audit", who = %principal, ?tapped, ?from, ?to, ?filter, "started a tap");
        let (sender, receiver) = mpsc::channel(1);
        let (handler, stopping) = (self.clone(), self.stage.stopping());
        self.stage.spawn("tap", async move {
            let mut events = 0;
            let ended = tokio::select! {
                () = forward(responses, request.max_events_per_second, &sender, &mut events) => None,
                () = sender.closed() => None,
                status = handler.until_unauthorized(caller.as_ref(), &request, &principal) => Some(status),
                () = tokio::time::sleep(MAX_DURATION) => {
                    Some(Status::deadline_exceeded("a tap ends after one hour; start a new one"))
                }
                () = stopping.cancelled() => {
                    Some(Status::unavailable("the controller is shutting down; start a new tap"))
                }
            };
            info!(target: "audit", who = %principal, events, "stopped a tap");
            if let Some(status) = ended {
                stopping.run_until_cancelled(sender.reserve()).await;
                drop(sender.try_send(Err(status)));
            }
        });
        Ok(ReceiverStream::new(receiver))
    }

    /// Returns the caller, restricted to the namespaces that it may tap.
    async fn authorize(
        &self,
        caller: Option<&Caller>,
        request: &TapRequest,
    ) -> Result<Principal, Status> {
        let principal = self.authenticator.authenticate_caller(caller)?;
        let target = request
            .target
            .as_ref()
            .filter(|it| !it.namespace.is_empty());
        if let Some(target) = target {
            principal
                .require_in_namespace(&target.namespace, TAP)
                .await?;
        }
        principal.scoped_to(TAP).await
    }

    /// Completes when the caller may no longer tap all that it could at the start.
    async fn until_unauthorized(
        &self,
        caller: Option<&Caller>,
        request: &TapRequest,
        initial: &Principal,
    ) -> Status {
        loop {
            tokio::time::sleep(REAUTHORIZE_INTERVAL).await;
            match self.authorize(caller, request).await {
                Ok(current) if current.visibility().covers(&initial.visibility()) => {}
                Ok(_) => {
                    return Status::permission_denied(
                        "your permissions have changed; start a new tap",
                    );
                }
                Err(status) => return status,
            }
        }
    }
}

/// Passes on responses, with at most `per_second` events from all proxies together.
async fn forward(
    mut responses: BoxStream<'static, TapResponse>,
    per_second: u32,
    sender: &mpsc::Sender<Result<TapResponse, Status>>,
    events: &mut usize,
) {
    let rate = Rate::new(per_second, Duration::from_secs(1) / per_second);
    let mut bucket = TokenBucket::default();
    while let Some(mut response) = responses.next().await {
        let (received, now) = (response.events.len(), Instant::now());
        response
            .events
            .retain(|_| bucket.try_acquire(rate, now).is_ok());
        let dropped = (received - response.events.len()) as u64;
        response.dropped = response.dropped.saturating_add(dropped);
        *events += response.events.len();
        if sender.send(Ok(response)).await.is_err() {
            return;
        }
    }
}
