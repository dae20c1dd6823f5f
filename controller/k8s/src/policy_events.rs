//! Kubernetes events about the policies that a committed change has detached.

use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder};

use super::client::timeout::with_request_timeout;
use controller_model::{ObjectKey, State};

/// `maille check` lists the events of this reporter.
const REPORTER: &str = "maille.dev/policies";
/// The API server's limit.
const MAX_NOTE_BYTES: usize = 1024;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Publishes a warning on a policy. Retries while the API server is unavailable, and fails if it
/// rejects the event.
pub async fn publish_detachment(
    client: &Client,
    state: &State,
    policy: &ObjectKey,
    warning: &str,
) -> Result<(), kube::Error> {
    let regarding = ObjectReference {
        api_version: Some(policy.kind().api_version().to_owned()),
        kind: Some(policy.kind().name().to_owned()),
        name: Some(policy.name.name.clone()),
        namespace: (!policy.kind().is_cluster_scoped()).then(|| policy.name.namespace.clone()),
        uid: state.observed().get(policy).map(|it| it.uid.clone()),
        ..ObjectReference::default()
    };
    let event = Event {
        type_: EventType::Warning,
        reason: "PolicyDetached".to_owned(),
        note: Some(warning[..warning.floor_char_boundary(MAX_NOTE_BYTES)].to_owned()),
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
