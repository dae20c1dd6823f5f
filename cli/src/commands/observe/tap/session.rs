//! The tap behind `maille tap` and `maille top`.

use std::error::Error;
use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{eprint, pluralize};
use cli_core::traffic;
use cli_core::util::signals::ShutdownSignals;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt, TryStreamExt};
use tokio::signal::unix::SignalKind;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Streaming};
use xds_api::maille::v1::{self as api, Mesh, TapFilter, TapRequest, TapResponse};

use crate::args::traffic::{Direction, TapSelection};

/// How long a tap continues after its end, because proxies report twice a second.
const LAST_REPORTS_DELAY: Duration = Duration::from_millis(700);

/// Builds the request for the selected traffic.
pub(in crate::commands) fn request(args: &TapSelection) -> TapRequest {
    let namespace = traffic::scope_namespace(&args.scope);
    let [from, to] = traffic::selectors(&args.peers, namespace);
    let slower_than = args.slower_than.unwrap_or_default().as_micros();
    let mut filter = TapFilter {
        method: args.method.clone().unwrap_or_default(),
        path_prefix: args.path.clone().unwrap_or_default(),
        denied: args.denied,
        error: args.reason.clone().unwrap_or_default(),
        min_duration_micros: u64::try_from(slower_than).unwrap_or(u64::MAX),
        ..TapFilter::default()
    };
    traffic::add_statuses(&mut filter, &args.status);
    let direction = match args.direction {
        Some(Direction::Inbound) => api::Direction::Inbound,
        Some(Direction::Outbound) => api::Direction::Outbound,
        None => api::Direction::Unspecified,
    };
    TapRequest {
        target: Some(args.target.clone().unwrap_or_default().selector(namespace)),
        direction: direction.into(),
        from,
        to,
        filter: Some(filter),
        ..TapRequest::default()
    }
}

/// A running tap, which ends at its deadline or on a signal.
pub(in crate::commands) struct TapSession {
    responses: LocalBoxStream<'static, Outcome<TapResponse>>,
    deadline: Option<Instant>,
    signals: ShutdownSignals,
    /// The number of selected sidecars, until all have confirmed the tap.
    expected: Option<usize>,
    attached: usize,
}

impl TapSession {
    /// Starts the tap. Fails if the target has no sidecar that can be tapped.
    pub(in crate::commands) async fn start(
        cluster: &Cluster,
        request: TapRequest,
        duration: Option<Duration>,
    ) -> Outcome<Self> {
        let responses = open(cluster, &request, "cannot start the tap").await?;
        let mut responses = reconnecting(responses, cluster.clone(), request.clone());
        let target = request.target.clone().unwrap_or_default();
        // A user may be allowed to tap, but not to list workloads.
        let workloads = traffic::workloads(cluster, &target).await.ok();
        let is_empty_service = workloads.as_ref().is_some_and(|it| {
            let name = format!("{}/{}", target.namespace, target.name);
            target.kind == "Service" && it.workloads.is_empty() && it.services.contains(&name)
        });
        let watches_callers = is_empty_service || watches_callers(&request);
        if watches_callers {
            let request = traffic::callers_request(&request);
            let callers = open(cluster, &request, "cannot tap the callers").await?;
            let callers = reconnecting(callers, cluster.clone(), request);
            responses = stream::select(responses, callers.map_ok(traffic::only_missing_at_server))
                .boxed_local();
        }
        let expected = match workloads.map(|it| count_sidecars(&it.workloads)) {
            Some(Err(_)) if is_empty_service => {
                eprint("the Service has no endpoints; tapping its callers");
                None
            }
            Some(Err(_)) if watches_callers => {
                eprint("no matching workload has a native sidecar; tapping only the callers");
                None
            }
            expected => expected.transpose()?,
        };
        Ok(Self {
            responses,
            deadline: duration.map(|duration| Instant::now() + duration + LAST_REPORTS_DELAY),
            signals: ShutdownSignals::new(&[SignalKind::interrupt(), SignalKind::terminate()])?,
            expected,
            attached: 0,
        })
    }

    /// Stops announcing that the sidecars have confirmed the tap.
    pub(in crate::commands) fn silence(&mut self) {
        self.expected = None;
    }

    /// Returns the number of sidecars that have confirmed the tap.
    pub(in crate::commands) fn attached(&self) -> usize {
        self.attached
    }

    /// Returns the next response, or `None` at the end. Cancel safe.
    pub(in crate::commands) async fn next(&mut self) -> Outcome<Option<TapResponse>> {
        let response = loop {
            let deadline = self.deadline.unwrap_or_else(Instant::now);
            tokio::select! {
                response = self.responses.next() => break response.transpose()?,
                () = sleep_until(deadline), if self.deadline.is_some() => break None,
                () = self.signals.recv() => {
                    let soon = Instant::now() + LAST_REPORTS_DELAY;
                    self.deadline = Some(self.deadline.map_or(soon, |it| it.min(soon)));
                }
            }
        };
        self.attached += response.as_ref().map_or(0, |it| it.attached as usize);
        if self
            .expected
            .take_if(|expected| self.attached >= *expected)
            .is_some()
        {
            eprint(&format!(
                "tapping {}",
                pluralize(self.attached, "sidecar", "sidecars")
            ));
        }
        Ok(response)
    }
}

/// Returns whether a tap looks for errors in the requests to a named resource. `maille stat` also
/// counts those that only its callers see.
fn watches_callers(request: &TapRequest) -> bool {
    request
        .filter
        .as_ref()
        .is_some_and(|it| it.failed || it.denied || !it.error.is_empty())
        && request
            .target
            .as_ref()
            .is_some_and(|it| !it.name.is_empty())
        && request.direction() == api::Direction::Unspecified
        && request.to.is_none()
}

async fn open(
    cluster: &Cluster,
    request: &TapRequest,
    context: &str,
) -> Outcome<Streaming<TapResponse>> {
    let call = async |mut client: Client| client.tap(request.clone()).await;
    cluster.request(context, call).await
}

/// Continues a tap at any controller when its own is lost.
fn reconnecting(
    responses: Streaming<TapResponse>,
    cluster: Cluster,
    request: TapRequest,
) -> LocalBoxStream<'static, Outcome<TapResponse>> {
    let state = (responses, cluster, request);
    let stream = stream::try_unfold(state, |(mut responses, cluster, request)| async move {
        let response = match responses.message().await {
            // Only a transport error has a source.
            Err(status) if status.code() == Code::Unavailable || status.source().is_some() => {
                responses = open(&cluster, &request, "the tap has lost its controller").await?;
                let warning = "the tap has reconnected, and may have missed some requests";
                Some(TapResponse {
                    warnings: vec![warning.to_owned()],
                    ..TapResponse::default()
                })
            }
            result => result.rpc_context("the tap has ended")?,
        };
        Ok(response.map(|response| (response, (responses, cluster, request))))
    });
    stream.boxed_local()
}

fn count_sidecars(workloads: &[api::WorkloadSummary]) -> Outcome<usize> {
    let parties = workloads.iter().flat_map(|workload| &workload.party);
    match parties.filter(|party| party.mesh() == Mesh::Native).count() {
        0 if workloads.is_empty() => Err(Failure::new(
            Exit::NotFound,
            "cannot start the tap: no workload matches",
        )
        .hint("check the name and the namespace; `maille stat pod -A` lists the workloads")),
        0 => Err(Failure::new(
            Exit::NotFound,
            "cannot start the tap: no matching workload has a native sidecar",
        )
        .hint("tap its clients instead, as in `maille tap -A --to svc/NAME`")),
        count => Ok(count),
    }
}
