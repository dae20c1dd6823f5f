//! The webhook that warns about a change that takes a policy's target away. It rejects nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use crate::review::AdmissionRequest;
use controller_core::security::peer_ca::{AccessRequest, K8sRbac, K8sUser};
use controller_k8s as k8s;
use controller_model::State;
use controller_xds::Detachments;

/// The time for a comparison, including its wait for a permit. The API server waits five seconds.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for all access reviews of one request.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(1);
/// A comparison can take long, and must not delay the injection of sidecars or xDS.
static COMPARISONS: Semaphore = Semaphore::const_new(2);

async fn compare(review: &AdmissionRequest, state: Arc<State>) -> Option<Detachments> {
    let permit = COMPARISONS.acquire().await.ok()?;
    let (old, new) = (review.old_object.clone(), review.object.clone());
    let comparing = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let after = k8s::predict(&old, &new, &state)?;
        Some(Detachments::find(state.mesh(), after.mesh()))
    });
    comparing.await.ok()?
}

/// Returns the warnings. They name the policies of the object's namespace, and those of other
/// namespaces that the user may view.
pub(super) async fn warnings(
    review: &AdmissionRequest,
    state: Arc<State>,
    rbac: &dyn K8sRbac,
) -> Vec<String> {
    let found = match timeout(COMPARISON_TIMEOUT, compare(review, state)).await {
        Ok(Some(found)) => found,
        Ok(None) => return Vec::new(),
        Err(_) => {
            let text = "Maille is too busy to tell whether this change detaches a policy; run `maille check`";
            return vec![text.to_owned()];
        }
    };
    let deadline = Instant::now() + REVIEW_TIMEOUT;
    let user = Arc::new(K8sUser {
        name: review.user_info.username.clone(),
        uid: review.user_info.uid.clone(),
        groups: review.user_info.groups.clone(),
        extra: review.user_info.extra.clone(),
    });
    let mut visible = Vec::new();
    for policy in found.policies() {
        let request = AccessRequest {
            verb: "get",
            resource: policy.kind().plural(),
            namespace: policy.name.namespace.clone(),
        };
        if policy.kind().is_cluster_scoped()
            || policy.name.namespace == review.namespace
            || timeout_at(deadline, rbac.is_allowed(&user, request)).await == Ok(Ok(true))
        {
            visible.push(policy);
        }
    }
    found.warnings(&visible)
}
