//! The review of one kubectl request, as warnings. It rejects nothing.
//!
//! `/validate` reviews the objects that it accepts, and `/protection` all other edits.

use std::sync::Arc;

use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::AdmissionServer;
use super::validation::validate_resource;
use crate::review::AdmissionRequest;
use controller_core::security::peer_ca::{AccessRequest, K8sRbac, K8sUser};
use controller_core::util::analysis::{self, AnalysisError};
use controller_k8s as k8s;
use controller_model::kinds::ApiGroup;
use controller_model::{AnyObject, Kind, Name, ObjectKey, State};
use controller_review::{Code, Finding, HIDDEN_POLICY_WARNING, OVERLOAD_WARNING, Review, review};

/// What a request does to the mesh.
pub(super) enum Edit {
    /// It writes this valid object.
    Written(AnyObject),
    /// It turns injection off for these pods.
    OptOut(Vec<Name>),
    Other,
}

/// Reviews the change from `old` to `new`, of which one is null for a creation or a deletion.
fn review_edit(state: &State, old: &Value, new: &Value, edit: Edit) -> Review {
    let before = state.mesh();
    let mut found = match edit {
        Edit::Written(object) => {
            let is_finalizing = state.is_finalized_by_object(object.kind(), &object.to_json());
            let finalized = is_finalizing.then(|| state.finalized());
            let after = finalized
                .as_ref()
                .unwrap_or(state)
                .mesh()
                .with_object(object.clone());
            review(before, &after, &[object])
        }
        Edit::OptOut(pods) => {
            let after =
                k8s::predict_opt_out(state, pods.iter().filter_map(|pod| before.instance(pod)));
            review(before, after.mesh(), &[])
        }
        Edit::Other => k8s::predict(old, new, state)
            .map(|after| review(before, after.mesh(), &[]))
            .unwrap_or_default(),
    };
    found.findings.retain(|finding| match finding.code {
        Code::Foreign => false,
        // Helm creates objects in an order of its own, and a Secret is read only once a policy
        // names it. The status and `maille check` report what stays missing.
        Code::MissingInput => !old.is_null() && finding.object.kind() != Kind::BasicAuthPolicy,
        _ => true,
    });
    found
}

async fn review_in_pool(
    request: &AdmissionRequest,
    state: Arc<State>,
    edit: Edit,
    deadline: Instant,
) -> Result<Review, AnalysisError> {
    let old = request.old_object.clone();
    let new = request.object.clone();
    analysis::until(
        deadline,
        analysis::run(move || review_edit(&state, &old, &new, edit)),
    )
    .await
}

impl AdmissionServer {
    /// Returns the warnings of `/protection`.
    pub(super) async fn protection_warnings(
        &self,
        request: &AdmissionRequest,
        deadline: Instant,
    ) -> Vec<String> {
        let state = self.mesh.state.borrow().clone();
        if !state.mesh().has_protections() {
            return Vec::new();
        }
        let subject = validate_resource(&request.old_object, &request.object, &state).subject;
        if subject.is_some_and(|object| {
            object.kind().is_route() || object.kind().group() == ApiGroup::Maille
        }) {
            return Vec::new();
        }
        let pods = timeout_at(deadline, self.pods_opting_out(request, state.mesh()))
            .await
            .unwrap_or_default();
        let edit = if pods.is_empty() {
            Edit::Other
        } else {
            Edit::OptOut(pods)
        };
        self.advise(request, edit, Vec::new(), deadline).await
    }

    /// Adds the findings to the `warnings` of the validation, as far as the deadline permits.
    pub(super) async fn advise(
        &self,
        request: &AdmissionRequest,
        edit: Edit,
        mut warnings: Vec<String>,
        deadline: Instant,
    ) -> Vec<String> {
        let state = self.mesh.state.borrow().clone();
        let advice = async {
            let found = review_in_pool(request, state, edit, deadline).await?;
            self.describe(request, found.findings, &mut warnings, deadline)
                .await;
            let Some(gaps) = found.gaps else {
                return Ok(());
            };
            let proxies = &self.mesh.proxies;
            let listing = async {
                let streams = match gaps.workloads() {
                    Some(workloads) => proxies.proxies_of(workloads).await,
                    None => proxies.limited_proxies().await,
                };
                let findings = analysis::run(move || gaps.finish(&streams)).await?;
                self.describe(request, findings, &mut warnings, deadline)
                    .await;
                warnings.extend(
                    proxies
                        .may_reject_proxies()
                        .await
                        .then(|| OVERLOAD_WARNING.to_owned()),
                );
                Ok(())
            };
            analysis::until(deadline, listing).await
        };
        if let Err(error) = advice.await {
            warnings.push(error.warning());
        }
        warnings
    }

    async fn describe(
        &self,
        request: &AdmissionRequest,
        findings: Vec<Finding>,
        warnings: &mut Vec<String>,
        deadline: Instant,
    ) {
        for finding in findings {
            let is_visible = !finding.needs_permission()
                || timeout_at(deadline, self.may_view(request, &finding.object)).await == Ok(true);
            let warning = match finding.field {
                _ if !is_visible => HIDDEN_POLICY_WARNING.to_owned(),
                Some(field) => format!("{field}: {}", finding.text),
                None => finding.text,
            };
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }

    async fn may_view(&self, request: &AdmissionRequest, object: &ObjectKey) -> bool {
        if object.name.namespace == request.namespace {
            return true;
        }
        let user = Arc::new(K8sUser {
            name: request.user_info.username.clone(),
            uid: request.user_info.uid.clone(),
            groups: request.user_info.groups.clone(),
            extra: request.user_info.extra.clone(),
        });
        let access = AccessRequest {
            verb: "get",
            resource: object.kind().plural(),
            namespace: object.name.namespace.clone(),
        };
        self.rbac.is_allowed(&user, access).await == Ok(true)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;
    use controller_model::testing::{TestLog, service};
    use serde_json::json;

    #[test]
    fn a_route_that_leads_past_a_policy_causes_a_warning() {
        let mut log = TestLog::new();
        let policy = |name: &str| {
            let issuer = json!({"issuer": name, "audiences": ["a"], "jwksUrl": "https://a.test/k"});
            let policy = json!({
                "apiVersion": Kind::JwtPolicy.api_version(), "kind": "JWTPolicy",
                "metadata": {"name": name},
                "spec": {"targetRef": {"name": name}, "issuers": [issuer]},
            });
            format!("---\n{policy}\n")
        };
        // The canary keeps its own policy, which has another issuer.
        let objects = [
            service("web"),
            service("next"),
            policy("web"),
            policy("next"),
        ]
        .concat();
        log.put(&objects).into_result().unwrap();
        let backends = json!([{"name": "web", "port": 80}, {"name": "next", "port": 80}]);
        for parent in [
            json!({"group": "", "kind": "Service", "name": "web"}),
            json!({"name": "edge"}),
        ] {
            let route = json!({
                "apiVersion": Kind::HttpRoute.api_version(), "kind": "HTTPRoute",
                "metadata": {"name": "canary", "namespace": "default"},
                "spec": {"parentRefs": [parent], "rules": [{"backendRefs": backends}]},
            });
            let edit = Edit::Written(k8s::validate(&route, &log.state).subject.unwrap());
            let warnings = review_edit(&log.state, &Value::Null, &route, edit).findings;
            let expected = "JWTPolicy default/web protects to port 80 of Service default/next";
            assert!(
                warnings.iter().any(|it| it.text.contains(expected)),
                "{warnings:?}"
            );
        }
    }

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
        let found = review_in_pool(&review, Arc::new(log.state), Edit::Other, Instant::now()).await;
        assert!(found.unwrap_err().warning().contains("ran out of time"));
    }
}
