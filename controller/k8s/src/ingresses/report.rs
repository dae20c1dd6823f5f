//! Writes the address of each Ingress to its status, and records its verdict as an event.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use k8s_openapi::api::networking::v1::Ingress;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use crate::client::event_note::event_note;
use crate::client::timeout::with_request_timeout;
use crate::gateways::deployed::DeployedGateways;
use controller_core::util::telemetry::error_chain;
use controller_ingress::CONTROLLER_NAME;
use controller_model::Name;

/// Delay before a round, so that an Ingress gets no warning about a Secret that is being fetched.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// Interval between rounds without a trigger, which retry failed writes.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a warning is repeated, because Kubernetes deletes events after an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// Limit on concurrent writes.
const MAX_CONCURRENT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Served,
    /// Served, but not quite as by ingress-nginx.
    Differs,
    /// Accepted, but a part cannot work.
    Degraded,
    Refused,
}

#[derive(Clone, Debug)]
pub(super) struct IngressReport {
    pub(super) ingress: Arc<Ingress>,
    /// The Gateway whose addresses belong in the status. `None` leaves the status as it is.
    pub(super) gateway: Option<Name>,
    pub(super) verdict: Verdict,
    pub(super) message: String,
}

/// The last event of an Ingress.
struct RecordedEvent {
    verdict: Verdict,
    message: String,
    time: Instant,
}

/// Runs until the future is dropped.
pub(super) async fn run(
    client: &Client,
    mut reports: watch::Receiver<Vec<IngressReport>>,
    mut deployed: watch::Receiver<Option<DeployedGateways>>,
) {
    let client = with_request_timeout(client);
    let mut recorded = BTreeMap::<Option<String>, RecordedEvent>::new();
    loop {
        tokio::time::sleep(DEBOUNCE).await;
        let current = reports.borrow_and_update().clone();
        let gateways = deployed.borrow_and_update().clone();
        let mut previous = std::mem::take(&mut recorded);
        let mut writes = Vec::new();
        for report in current {
            let last = previous.remove(&report.ingress.uid());
            writes.push(write(client.clone(), report, gateways.clone(), last));
        }
        let mut results = stream::iter(writes).buffer_unordered(MAX_CONCURRENT);
        let mut failure = None;
        while let Some((uid, event, result)) = results.next().await {
            recorded.extend(event.map(|event| (uid, event)));
            failure = failure.or(result.err());
        }
        if let Some(error) = failure {
            let error = error_chain(&error);
            warn!(%error, "cannot write the status or the event of an Ingress; retrying");
        }
        tokio::select! {
            Ok(()) = reports.changed() => {}
            Ok(()) = deployed.changed() => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}

/// Returns the UID of the Ingress, its last event, and the first error.
async fn write(
    client: Client,
    report: IngressReport,
    gateways: Option<DeployedGateways>,
    last: Option<RecordedEvent>,
) -> (Option<String>, Option<RecordedEvent>, kube::Result<()>) {
    let mut last = last.filter(|last| {
        (last.verdict, &last.message) == (report.verdict, &report.message)
            && (last.verdict == Verdict::Served || last.time.elapsed() < REPEAT_INTERVAL)
    });
    let mut result = Ok(());
    if last.is_none() {
        result = record(client.clone(), &report).await;
        last = result.is_ok().then(|| RecordedEvent {
            verdict: report.verdict,
            message: report.message.clone(),
            time: Instant::now(),
        });
    }
    if let Some(addresses) = gateways.and_then(|gateways| new_addresses(&report, &gateways)) {
        let ingress = &report.ingress;
        let api = Api::<Ingress>::namespaced(client, &ingress.namespace().unwrap_or_default());
        // The version keeps the address off an Ingress that has just moved to another class.
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": ingress.resource_version()},
            "status": {"loadBalancer": {"ingress": addresses}},
        }));
        match api
            .patch_status(&ingress.name_any(), &PatchParams::default(), &patch)
            .await
        {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            patched => result = result.and(patched.map(drop)),
        }
    }
    (report.ingress.uid(), last, result)
}

/// Returns the addresses for the status, if they must change. A refused Ingress keeps those that it
/// has, so that external-dns neither deletes its records nor moves them from another controller.
fn new_addresses(report: &IngressReport, gateways: &DeployedGateways) -> Option<Vec<Value>> {
    let addresses = gateways.get(report.gateway.as_ref()?)?.addresses.iter();
    let addresses = addresses.map(|address| {
        let field = if address["type"] == "Hostname" {
            "hostname"
        } else {
            "ip"
        };
        json!({field: address["value"]})
    });
    let addresses: Vec<Value> = addresses.collect();
    let is_current = json!(report.ingress.status)["loadBalancer"]["ingress"] == json!(addresses);
    (!addresses.is_empty() && report.verdict != Verdict::Refused && !is_current)
        .then_some(addresses)
}

async fn record(client: Client, report: &IngressReport) -> kube::Result<()> {
    let (type_, reason, summary) = match report.verdict {
        Verdict::Served => (EventType::Normal, "Served", "Maille serves this Ingress"),
        Verdict::Differs => (
            EventType::Warning,
            "Differs",
            "Served with differences from ingress-nginx",
        ),
        Verdict::Degraded => (
            EventType::Warning,
            "Degraded",
            "A part of this Ingress cannot work",
        ),
        Verdict::Refused => (EventType::Warning, "Refused", "Not served"),
    };
    let text = format!("{summary}. {}", report.message);
    let event = Event {
        type_,
        reason: reason.to_owned(),
        note: Some(event_note(text.trim_end())),
        action: "Translate".to_owned(),
        secondary: None,
    };
    // A shared recorder would count an event with another text as a repetition of the last one.
    let recorder = Recorder::new(client, CONTROLLER_NAME.into());
    recorder
        .publish(&event, &report.ingress.object_ref(&()))
        .await
}
