//! Traffic queries and taps over all controllers.

use std::fmt::Debug;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{OptionFuture, join};
use futures_util::stream::{self, BoxStream};
use tonic::{Code, Status, async_trait};
use tracing::warn;
use xds_api::maille::v1::{
    TapHereRequest, TapRequest, TapResponse, TrafficHereRequest, TrafficRequest, TrafficResponse,
};

use super::{ClusterClients, fan_out};
use controller_core::identity::now;
use controller_core::traffic::{TrafficAccess, TrafficTotals, Visibility, validate_request};
use controller_raft::PeerLink;

/// Timeout for a peer's part of a query. The longest window of a large mesh takes under a second.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for starting a tap at a peer.
const TAP_TIMEOUT: Duration = Duration::from_secs(2);

/// The traffic that was reported to any controller.
#[async_trait]
pub(crate) trait TrafficBackend: Debug + Send + Sync + 'static {
    /// Runs a query. The response names the controllers whose part is missing.
    async fn traffic(
        &self,
        request: TrafficRequest,
        access: TrafficAccess,
    ) -> Result<TrafficResponse, Status>;
    /// Taps the proxies of all controllers, until the stream is dropped.
    fn tap(
        &self,
        request: TapRequest,
        visibility: Visibility,
    ) -> Result<BoxStream<'static, TapResponse>, Status>;
}

#[async_trait]
impl TrafficBackend for ClusterClients {
    async fn traffic(
        &self,
        request: TrafficRequest,
        access: TrafficAccess,
    ) -> Result<TrafficResponse, Status> {
        let (request, interval) = (validate_request(request)?, self.local.traffic.interval());
        let mut totals = TrafficTotals::new(&request, interval);
        let step = request.step_seconds;
        let mut query = TrafficHereRequest {
            timeline_end: timeline_end(now(), interval, step),
            request: Some(request),
            namespaces: access.traffic.0,
            path_namespaces: access.paths.0,
            ..TrafficHereRequest::default()
        };
        let responses = self.query_members(&query, |_| true, &mut totals).await?;
        let mut with_copies = Vec::new();
        for (controller, response) in responses {
            query.live_tables.push(response.table_id);
            with_copies.extend(response.has_resent.then_some(controller));
            totals.add_response(response);
        }
        // Only now is it known which of the periods that proxies have resent are missing.
        let has_copies = |name: &str| with_copies.iter().any(|it| it == name);
        for (_, response) in self.query_members(&query, has_copies, &mut totals).await? {
            totals.add_response(response);
        }
        totals.fill_timeline(query.timeline_end, step);
        totals.finish()
    }

    fn tap(
        &self,
        request: TapRequest,
        visibility: Visibility,
    ) -> Result<BoxStream<'static, TapResponse>, Status> {
        let own = self
            .local
            .traffic
            .tap(request.clone(), visibility.clone())?;
        let others = fan_out::streaming(&self.raft, TAP_TIMEOUT, move |mut link: PeerLink| {
            let request = TapHereRequest {
                envelope: Some(link.envelope),
                request: Some(request.clone()),
                namespaces: visibility.0.clone(),
            };
            async move { Ok(link.client.tap_here(request).await?.into_inner()) }
        });
        let others = others.map(|(controller, response)| {
            response.unwrap_or_else(|status| TapResponse {
                warnings: vec![format!(
                    "cannot tap the proxies that report to {controller}: {}",
                    status.message()
                )],
                ..TapResponse::default()
            })
        });
        Ok(stream::select(own, others).boxed())
    }
}

impl ClusterClients {
    /// Returns the responses of the selected controllers, and notes the others' absence in
    /// `totals`.
    async fn query_members(
        &self,
        query: &TrafficHereRequest,
        is_selected: impl Fn(&str) -> bool + Sync,
        totals: &mut TrafficTotals,
    ) -> Result<Vec<(String, TrafficResponse)>, Status> {
        let call = |mut link: PeerLink| {
            let request = TrafficHereRequest {
                envelope: Some(link.envelope),
                ..query.clone()
            };
            async move { Ok(link.client.traffic_here(request).await?.into_inner()) }
        };
        let own = is_selected(&self.controller).then(|| self.local.traffic.query(query.clone()));
        let others = fan_out::unary_to(&self.raft, &is_selected, QUERY_TIMEOUT, call);
        let (own, others) = join(OptionFuture::from(own), others).await;
        if let Some(Err(status)) = &own
            && others.iter().all(|(_, it)| it.is_err())
        {
            return Err(status.clone());
        }
        let own = own.map(|it| (self.controller.clone(), it));
        let mut responses = Vec::new();
        for (controller, response) in own.into_iter().chain(others) {
            match response {
                Ok(response) => responses.push((controller, response)),
                Err(status) if status.code() == Code::ResourceExhausted => return Err(status),
                Err(status) => {
                    warn!(controller, %status, "cannot get traffic from a controller");
                    totals.add_unreachable(controller);
                }
            }
        }
        Ok(responses)
    }
}

/// Returns the last multiple of `step` that every proxy has reported by now. Charts then keep their
/// points from one refresh to the next.
fn timeline_end(now: i64, interval: Duration, step: u32) -> i64 {
    let reported = now.saturating_sub_unsigned(interval.as_secs() + 1);
    reported - reported.checked_rem(step.into()).unwrap_or(0)
}
