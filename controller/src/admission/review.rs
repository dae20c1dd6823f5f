//! What the API server asks and hears: `AdmissionReview` of `admission.k8s.io/v1`, with the object as it came.
//!
//! kube's own type writes a patch as a list of numbers; everybody else writes base64.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use json_patch::Patch;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The API server's own limit for one warning.
const WARNING: usize = 256;
const VERSION: &str = "admission.k8s.io/v1";

/// A question.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Asked {
    api_version: String,
    request: Request,
}

/// What is about to happen.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Request {
    pub(super) uid: String,
    #[serde(default)]
    pub(super) namespace: String,
    #[serde(default)]
    pub(super) object: Value,
    /// As it was, where it is there already.
    #[serde(default)]
    pub(super) old_object: Value,
    /// Nothing that is done for it may be seen elsewhere.
    #[serde(default)]
    pub(super) dry_run: Option<bool>,
}

/// The answer.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Answered {
    api_version: &'static str,
    kind: &'static str,
    response: Answer,
}

/// What is to happen.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Answer {
    uid: String,
    allowed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch_type: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Refusal>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// For the API server's own record.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    audit_annotations: BTreeMap<&'static str, String>,
}

#[derive(Debug, Clone, Serialize)]
struct Refusal {
    code: u16,
    reason: &'static str,
    message: String,
}

/// Reads a question.
pub(super) fn read(body: &[u8]) -> Result<Request, String> {
    let asked: Asked = serde_json::from_slice(body)
        .map_err(|error| format!("invalid AdmissionReview: {error}"))?;
    if asked.api_version != VERSION {
        let version = asked.api_version;
        return Err(format!("unsupported API version {version}; use {VERSION}"));
    }
    Ok(asked.request)
}

impl Request {
    /// Let it happen.
    pub(super) fn allow(&self) -> Answer {
        Answer {
            uid: self.uid.clone(),
            allowed: true,
            ..Answer::default()
        }
    }

    /// It must not happen, for a reason that whoever asked can read.
    pub(super) fn refuse(&self, message: String) -> Answer {
        let refusal = Refusal {
            code: 422,
            reason: "Invalid",
            message: format!("maille: {message}"),
        };
        Answer {
            uid: self.uid.clone(),
            status: Some(refusal),
            ..Answer::default()
        }
    }
}

impl Answer {
    /// Let it happen so.
    pub(super) fn with_patch(mut self, patch: &Patch) -> Self {
        let patch = serde_json::to_vec(patch).expect("a patch is JSON");
        self.patch_type = Some("JSONPatch");
        self.patch = Some(BASE64_STANDARD.encode(patch));
        self
    }

    /// Says in the API server's audit log what became of it.
    pub(super) fn note(mut self, outcome: &str, reason: &str) -> Self {
        let text = match reason {
            "" => outcome.to_owned(),
            reason => format!("{outcome}: {reason}"),
        };
        self.audit_annotations.insert("sidecar", text);
        self
    }

    /// Tells whoever made the object.
    pub(super) fn warn(mut self, warnings: impl IntoIterator<Item = String>) -> Self {
        self.warnings.extend(
            warnings
                .into_iter()
                .map(|text| cut(format!("maille: {text}"))),
        );
        self
    }

    pub(super) fn written(self) -> Vec<u8> {
        let answered = Answered {
            api_version: VERSION,
            kind: "AdmissionReview",
            response: self,
        };
        serde_json::to_vec(&answered).expect("an answer is texts")
    }
}

fn cut(mut text: String) -> String {
    if text.len() > WARNING {
        let end = (0..=WARNING - '…'.len_utf8())
            .rev()
            .find(|at| text.is_char_boundary(*at));
        text.truncate(end.unwrap_or_default());
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn ask(version: &str) -> Result<Request, String> {
        let request =
            json!({"uid": "u1", "namespace": "shop", "object": {"kind": "Pod"}, "userInfo": {}});
        let asked = json!({"apiVersion": version, "kind": "AdmissionReview", "request": request});
        read(asked.to_string().as_bytes())
    }

    #[test]
    fn an_answer_carries_the_questions_uid_and_its_patch_as_text() {
        let asked = ask(VERSION).unwrap();
        let patch: Patch = serde_json::from_value(json!([{"op": "remove", "path": "/a"}])).unwrap();
        let long = "é".repeat(200);
        let answer = asked
            .allow()
            .with_patch(&patch)
            .warn([long])
            .note("injected", "");
        let answer: Value = serde_json::from_slice(&answer.written()).unwrap();
        let response = &answer["response"];
        let patch = BASE64_STANDARD
            .decode(response["patch"].as_str().unwrap())
            .unwrap();
        assert_eq!(patch, br#"[{"op":"remove","path":"/a"}]"#);
        assert!(response["warnings"][0].as_str().unwrap().len() <= WARNING);
        let rest = json!({
            "uid": "u1", "allowed": true, "patchType": "JSONPatch", "auditAnnotations": {"sidecar": "injected"},
            "patch": response["patch"], "warnings": response["warnings"],
        });
        assert_eq!(*response, rest);
    }

    #[test]
    fn a_refusal_says_why_and_another_version_is_not_guessed_at() {
        let answer = ask(VERSION).unwrap().refuse("no".to_owned());
        let answer: Value = serde_json::from_slice(&answer.written()).unwrap();
        assert_eq!(answer["response"]["allowed"], false);
        assert_eq!(answer["response"]["status"]["message"], "maille: no");
        assert!(
            ask("admission.k8s.io/v2")
                .unwrap_err()
                .contains("use admission.k8s.io/v1")
        );
        assert!(read(b"{}").unwrap_err().contains("invalid AdmissionReview"));
    }
}
