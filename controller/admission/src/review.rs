//! The `AdmissionReview` of `admission.k8s.io/v1`, with the object as raw JSON.
//!
//! kube's own type is not used because it encodes a patch as a list of numbers, not as base64.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use json_patch::Patch;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The API server's limit for one warning.
const MAX_WARNING_BYTES: usize = 256;
const API_VERSION: &str = "admission.k8s.io/v1";

/// An incoming `AdmissionReview`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReviewRequest {
    api_version: String,
    request: AdmissionRequest,
}

/// The operation to admit.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AdmissionRequest {
    pub(super) uid: String,
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(default)]
    pub(super) object: Value,
    /// The stored object, for an update or a deletion.
    #[serde(default)]
    pub(super) old_object: Value,
    /// If true, the request must have no side effects.
    #[serde(default)]
    pub(super) dry_run: Option<bool>,
    #[serde(default)]
    pub(super) user_info: UserInfo,
}

/// The user who sent an operation.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct UserInfo {
    pub(super) username: String,
    pub(super) uid: String,
    pub(super) groups: Vec<String>,
    pub(super) extra: BTreeMap<String, Vec<String>>,
}

/// An outgoing `AdmissionReview`.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReviewResponse {
    api_version: &'static str,
    kind: &'static str,
    response: AdmissionResponse,
}

/// The admission decision.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AdmissionResponse {
    uid: String,
    allowed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch_type: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<DenialStatus>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// Annotations for the API server's audit log.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    audit_annotations: BTreeMap<&'static str, String>,
}

#[derive(Debug, Clone, Serialize)]
struct DenialStatus {
    code: u16,
    reason: &'static str,
    message: String,
}

/// Parses an `AdmissionReview`.
pub(super) fn parse(body: &[u8]) -> Result<AdmissionRequest, String> {
    let review: ReviewRequest = serde_json::from_slice(body)
        .map_err(|error| format!("invalid AdmissionReview: {error}"))?;
    if review.api_version != API_VERSION {
        let version = review.api_version;
        return Err(format!(
            "unsupported API version {version}; use {API_VERSION}"
        ));
    }
    Ok(review.request)
}

impl AdmissionRequest {
    /// Allows the request.
    pub(super) fn allow(&self) -> AdmissionResponse {
        AdmissionResponse {
            uid: self.uid.clone(),
            allowed: true,
            ..AdmissionResponse::default()
        }
    }

    /// Denies the request with a message for the user.
    pub(super) fn deny(&self, message: String) -> AdmissionResponse {
        let status = DenialStatus {
            code: 422,
            reason: "Invalid",
            message: format!("maille: {message}"),
        };
        AdmissionResponse {
            uid: self.uid.clone(),
            status: Some(status),
            ..AdmissionResponse::default()
        }
    }
}

impl AdmissionResponse {
    /// Adds a JSON patch.
    pub(super) fn with_patch(mut self, patch: &Patch) -> Self {
        let patch = serde_json::to_vec(patch).expect("a patch is serializable");
        self.patch_type = Some("JSONPatch");
        self.patch = Some(BASE64_STANDARD.encode(patch));
        self
    }

    /// Records the outcome in the API server's audit log.
    pub(super) fn with_audit(mut self, outcome: &str, reason: &str) -> Self {
        let text = match reason {
            "" => outcome.to_owned(),
            reason => format!("{outcome}: {reason}"),
        };
        self.audit_annotations.insert("sidecar", text);
        self
    }

    /// Adds warnings for the client that sent the object.
    pub(super) fn warn(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        for text in warnings {
            self.warnings.push(truncate(format!("maille: {text}")));
        }
        self
    }

    pub(super) fn into_json(self) -> Vec<u8> {
        let review = ReviewResponse {
            api_version: API_VERSION,
            kind: "AdmissionReview",
            response: self,
        };
        serde_json::to_vec(&review).expect("a response is serializable")
    }
}

fn truncate(mut text: String) -> String {
    if text.len() > MAX_WARNING_BYTES {
        text.truncate(text.floor_char_boundary(MAX_WARNING_BYTES - '…'.len_utf8()));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn parse_sample(version: &str) -> Result<AdmissionRequest, String> {
        let request =
            json!({"uid": "u1", "namespace": "shop", "object": {"kind": "Pod"}, "userInfo": {}});
        let review = json!({"apiVersion": version, "kind": "AdmissionReview", "request": request});
        parse(review.to_string().as_bytes())
    }

    #[test]
    fn response_carries_the_request_uid_and_a_base64_patch() {
        let review = parse_sample(API_VERSION).unwrap();
        let patch: Patch = serde_json::from_value(json!([{"op": "remove", "path": "/a"}])).unwrap();
        let long = "é".repeat(200);
        let reply = review
            .allow()
            .with_patch(&patch)
            .warn([long])
            .with_audit("injected", "");
        let reply: Value = serde_json::from_slice(&reply.into_json()).unwrap();
        let response = &reply["response"];
        let patch = BASE64_STANDARD
            .decode(response["patch"].as_str().unwrap())
            .unwrap();
        assert_eq!(patch, br#"[{"op":"remove","path":"/a"}]"#);
        assert!(response["warnings"][0].as_str().unwrap().len() <= MAX_WARNING_BYTES);
        let expected = json!({
            "uid": "u1", "allowed": true, "patchType": "JSONPatch", "auditAnnotations": {"sidecar": "injected"},
            "patch": response["patch"], "warnings": response["warnings"],
        });
        assert_eq!(*response, expected);
    }

    #[test]
    fn denial_has_a_message_and_unknown_versions_are_rejected() {
        let reply = parse_sample(API_VERSION).unwrap().deny("no".to_owned());
        let reply: Value = serde_json::from_slice(&reply.into_json()).unwrap();
        assert_eq!(reply["response"]["allowed"], false);
        assert_eq!(reply["response"]["status"]["message"], "maille: no");
        assert!(
            parse_sample("admission.k8s.io/v2")
                .unwrap_err()
                .contains("use admission.k8s.io/v1")
        );
        assert!(
            parse(b"{}")
                .unwrap_err()
                .contains("invalid AdmissionReview")
        );
    }
}
