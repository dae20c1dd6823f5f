//! The webhook that validates objects. The verdict needs only the object. Advice needs the mesh, so
//! it runs in the analysis pool, and is omitted if it takes too long.

use futures_util::FutureExt;
use serde_json::Value;
use tokio::time::Instant;

use super::AdmissionServer;
use super::advice::Edit;
use crate::inject::Injector;
use crate::review::{AdmissionRequest, AdmissionResponse};
use controller_core::consensus::FinalizeError;
use controller_core::util::analysis;
use controller_k8s::{self as k8s, ValidationResult};
use controller_model::State;
use controller_model::upgrade::FINALIZATION_WARNING;

impl AdmissionServer {
    /// Validates an object. One that is deleted or terminating is always allowed.
    pub(super) async fn validate(
        &self,
        review: &AdmissionRequest,
        deadline: Instant,
    ) -> AdmissionResponse {
        let object = &review.object;
        if object.is_null() {
            let warnings = self.advise(review, Edit::Other, Vec::new(), deadline);
            return review.allow().warn(warnings.await);
        }
        if !object["metadata"]["deletionTimestamp"].is_null() {
            return review.allow();
        }
        let state = self.mesh.state.borrow().clone();
        let mut result = match object["kind"].as_str() {
            Some("Ingress") => {
                let advice = self.ingresses.warnings(object, state).map(Ok);
                let advice = analysis::until(deadline, advice).await;
                let warnings = advice.unwrap_or_else(|error| vec![error.warning()]);
                return review.allow().warn(warnings);
            }
            Some("Namespace") => validate_namespace(&self.injector, &review.old_object, object),
            _ => validate_resource(&review.old_object, object, &state),
        };
        if !result.errors.is_empty() {
            return review.deny(result.errors.join("; ")).warn(result.warnings);
        }
        if result.needs_finalization {
            let pending_changes = self.mesh.consensus.pending_changes();
            result.warnings.push(finalization_warning(pending_changes));
        }
        if let Some(object) = result.subject {
            result.warnings = self
                .advise(review, Edit::Written(object), result.warnings, deadline)
                .await;
        }
        review.allow().warn(result.warnings)
    }
}

/// Says whether an object that needs a higher feature level finalizes the upgrade, or waits.
fn finalization_warning(pending_changes: Option<usize>) -> String {
    match pending_changes {
        None | Some(0) => format!("spec: {FINALIZATION_WARNING}"),
        Some(count) => format!(
            "spec: needs a higher feature level, and has no effect yet, because {}",
            FinalizeError::PendingChanges(count)
        ),
    }
}

/// Validates a resource. An update that keeps the spec gets no advice, and may keep its errors.
pub(super) fn validate_resource(before: &Value, after: &Value, state: &State) -> ValidationResult {
    let mut result = k8s::validate(after, state);
    if !before.is_null() && before["spec"] == after["spec"] {
        result.subject = None;
        tolerate(&mut result, &k8s::validate(before, state).errors);
    }
    result.reject_omissions(before, state);
    result
}

/// Denies new errors in a namespace's injection settings.
pub(crate) fn validate_namespace(
    injector: &Injector,
    before: &Value,
    after: &Value,
) -> ValidationResult {
    let errors = |namespace: &Value| -> Vec<String> {
        let problems = injector.validate_namespace(&namespace["metadata"]);
        problems.iter().map(ToString::to_string).collect()
    };
    let mut result = ValidationResult {
        errors: errors(after),
        ..ValidationResult::default()
    };
    tolerate(&mut result, &errors(before));
    let ignored = injector.other_mesh_warnings(&Value::Null, &after["metadata"]);
    result.warnings.extend(ignored);
    result
}

/// Turns the errors that the stored object has too into warnings. The update may be unrelated.
fn tolerate(result: &mut ValidationResult, existing: &[String]) {
    let known = result
        .errors
        .extract_if(.., |error| existing.contains(error));
    result.warnings.extend(known);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unchanged_spec_is_neither_analysed_nor_rejected() {
        let policy = |timeout: &str| {
            json!({
                "apiVersion": "maille.dev/v1alpha1", "kind": "TrafficPolicy",
                "metadata": {"name": "web", "namespace": "shop"},
                "spec": {"targetRef": {"name": "web"}, "timeout": timeout},
            })
        };
        let check = |before: &Value, after: &Value| {
            let result = validate_resource(before, after, &State::default());
            (result.errors.len(), result.subject.is_some())
        };
        assert_eq!(check(&Value::Null, &policy("1s")), (0, true));
        assert_eq!(check(&policy("2s"), &policy("1s")), (0, true));
        assert_eq!(check(&policy("1s"), &policy("1s")), (0, false));
        assert_eq!(check(&policy("1s"), &policy("soon")), (1, false));
        assert_eq!(check(&policy("soon"), &policy("soon")), (0, false));
    }

    #[test]
    fn settings_that_omit_a_protection_are_rejected() {
        let settings = |spec: Value| {
            json!({
                "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings",
                "metadata": {"name": "default"}, "spec": spec,
            })
        };
        let strict = settings(json!({"mtls": {"mode": "Strict"}}));
        let other = settings(json!({"dns": {"ttl": "9s"}}));
        let named = settings(json!({"mtls": {"mode": "Permissive"}, "dns": {"ttl": "9s"}}));
        let errors = |before, after| validate_resource(before, after, &State::default()).errors;
        let found = errors(&strict, &other);
        assert!(found.concat().starts_with("spec.mtls.mode: "), "{found:?}");
        let empty = settings(json!({}));
        for (before, after) in [(&strict, &named), (&strict, &empty), (&Value::Null, &other)] {
            assert_eq!(errors(before, after), [""; 0], "{after}");
        }
    }
}
