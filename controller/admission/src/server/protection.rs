//! The webhook that warns about a change that takes a policy's target away. It rejects nothing.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use crate::review::AdmissionRequest;
use controller_core::security::peer_ca::{AccessRequest, K8sRbac, K8sUser};
use controller_core::util::analysis::{self, AnalysisError};
use controller_k8s as k8s;
use controller_model::State;
use controller_xds::Detachments;

async fn compare(
    review: &AdmissionRequest,
    state: Arc<State>,
    deadline: Instant,
) -> Result<Detachments, AnalysisError> {
    if !Detachments::are_possible(state.mesh()) {
        return Ok(Detachments::default());
    }
    let (old, new) = (review.old_object.clone(), review.object.clone());
    let comparing = analysis::run(move || match k8s::predict(&old, &new, &state) {
        Some(after) => Detachments::find(state.mesh(), after.mesh()),
        None => Detachments::default(),
    });
    analysis::until(deadline, comparing).await
}

/// Returns the warnings. They name the policies of the object's namespace, and those of other
/// namespaces that the user may view.
pub(super) async fn warnings(
    review: &AdmissionRequest,
    state: Arc<State>,
    rbac: &dyn K8sRbac,
    deadline: Instant,
) -> Vec<String> {
    let found = match compare(review, state, deadline).await {
        Ok(found) => found,
        Err(error) => return vec![error.warning()],
    };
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;
    use controller_model::testing::TestLog;

    #[tokio::test]
    async fn a_busy_pool_causes_a_warning_instead_of_a_wait() {
        let mut occupants = Vec::new();
        for _ in 0..2 {
            let (release, released) = mpsc::channel::<()>();
            analysis::run(move || released.recv()).now_or_never();
            occupants.push(release);
        }
        let mut log = TestLog::new();
        let policy = "{apiVersion: maille.dev/v1alpha1, kind: AuthorizationPolicy, metadata: {name: p}, spec: {rules: [{}]}}";
        log.put(policy).into_result().unwrap();
        let review = br#"{"apiVersion": "admission.k8s.io/v1", "request": {"uid": "u"}}"#;
        let review = crate::review::parse(review).unwrap();
        let found = compare(&review, Arc::new(log.state), Instant::now()).await;
        assert!(found.unwrap_err().warning().contains("ran out of time"));
    }
}
