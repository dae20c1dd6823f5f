//! Kubernetes events about the lasting findings of committed changes.

use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder};

use super::client::event_note::event_note;
use super::client::timeout::with_request_timeout;
use controller_model::{ObjectKey, State};

/// `maille check` lists the events of this reporter.
const REPORTER: &str = "maille.dev/policies";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The reason of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyEvent {
    Detached,
    /// The loss that [`Self::Detached`] has reported is over.
    Restored,
    Bypassed,
    Displaced,
    Closed,
}

impl PolicyEvent {
    const fn reason(self) -> &'static str {
        match self {
            Self::Detached => "PolicyDetached",
            Self::Restored => "PolicyRestored",
            Self::Bypassed => "PolicyBypassed",
            Self::Displaced => "PolicyDisplaced",
            Self::Closed => "TrafficDenied",
        }
    }
}

/// Publishes an event on a policy or a Service. Retries while the API server is unavailable, and
/// fails if it rejects the event.
pub async fn publish_policy_event(
    client: &Client,
    state: &State,
    object: &ObjectKey,
    event: PolicyEvent,
    text: &str,
) -> Result<(), kube::Error> {
    let regarding = ObjectReference {
        api_version: Some(object.kind().api_version().to_owned()),
        kind: Some(object.kind().name().to_owned()),
        name: Some(object.name.name.clone()),
        namespace: (!object.kind().is_cluster_scoped()).then(|| object.name.namespace.clone()),
        uid: state.observed().get(object).map(|it| it.uid.clone()),
        ..ObjectReference::default()
    };
    let event = Event {
        type_: if event == PolicyEvent::Restored {
            EventType::Normal
        } else {
            EventType::Warning
        },
        reason: event.reason().to_owned(),
        note: Some(event_note(text)),
        action: "Sync".to_owned(),
        secondary: None,
    };
    let recorder = Recorder::new(with_request_timeout(client), REPORTER.into());
    loop {
        match recorder.publish(&event, &regarding).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 400..429) => {
                return Err(kube::Error::Api(status));
            }
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            Ok(()) => return Ok(()),
        }
    }
}
