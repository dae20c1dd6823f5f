//! Has an issuer of cert-manager sign the mesh's roots, through a `CertificateRequest`.
//!
//! The object's name derives from the key, so the next leader finds it, and an approval may take
//! days. A request that was signed stays, as a record. So does one that was denied, until a user
//! deletes it, changes the subject or asks for another attempt.

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kube::api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, PostParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::debug;

use controller_core::config::CertManagerConfig;
use controller_core::identity::{RootSigner, SignerError, SigningRequest};
use controller_core::util::telemetry::error_chain;

/// How long one attempt waits for the issuer. Most sign within a second.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Bounds an attempt, also if the API server does not respond.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(40);

/// An issuer of cert-manager as the external CA.
#[derive(Debug)]
pub struct CertManagerSigner {
    requests: Api<DynamicObject>,
    issuer: CertManagerConfig,
}

/// The state of a `CertificateRequest`.
#[derive(Debug, PartialEq, Eq)]
enum RequestState {
    /// The certificates, as PEM.
    Signed(String),
    /// It may still be signed.
    Pending(String),
    /// An approver has rejected it.
    Denied(String),
    /// It will never be signed.
    Failed(String),
}

impl CertManagerSigner {
    pub fn new(client: Client, issuer: CertManagerConfig) -> Self {
        let requests = match &issuer.namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &resource()),
            None => Api::default_namespaced_with(client, &resource()),
        };
        Self { requests, issuer }
    }

    async fn attempt(
        &self,
        request: &SigningRequest,
        lifetime: Duration,
    ) -> Result<String, SignerError> {
        let (name, deadline) = (object_name(request), Instant::now() + SIGNING_TIMEOUT);
        let CertManagerConfig { kind, group, .. } = &self.issuer;
        let issuer = json!({"name": self.issuer.name, "kind": kind, "group": group});
        let desired = DynamicObject::new(&name, &resource()).data(json!({"spec": {
            "request": STANDARD.encode(&request.csr),
            "isCA": true,
            "usages": ["cert sign", "crl sign"],
            "duration": format!("{}s", lifetime.as_secs()),
            "issuerRef": issuer,
        }}));
        let stored = self.requests.get_opt(&name).await;
        let stored = stored.map_err(|error| describe_error(&name, &error))?;
        if stored.is_some_and(|it| is_superseded(&it.data, request)) {
            self.discard(request).await;
        }
        loop {
            let object = self.get_or_create(&name, &desired).await;
            let object = object.map_err(|error| describe_error(&name, &error))?;
            let state = if object.data["spec"]["issuerRef"] == issuer {
                request_state(&object.data["status"])
            } else {
                RequestState::Failed("was for another issuer".to_owned())
            };
            match state {
                RequestState::Signed(pem) => return Ok(pem),
                RequestState::Pending(_) if Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                RequestState::Pending(reason) => {
                    return Err(format!("the CertificateRequest {name} {reason}").into());
                }
                RequestState::Denied(reason) => {
                    let remedy = "once it can be approved, delete it or run `maille ca rotate`";
                    return Err(format!(
                        "the CertificateRequest {name} was denied: {reason}; {remedy}"
                    )
                    .into());
                }
                RequestState::Failed(reason) => {
                    self.discard(request).await;
                    let text = format!("the CertificateRequest {name} {reason}");
                    return Err(SignerError::Unusable(text));
                }
            }
        }
    }

    async fn get_or_create(&self, name: &str, new: &DynamicObject) -> kube::Result<DynamicObject> {
        match self.requests.get_opt(name).await? {
            Some(object) => Ok(object),
            None => self.requests.create(&PostParams::default(), new).await,
        }
    }
}

impl fmt::Display for CertManagerSigner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the {} {}", self.issuer.kind, self.issuer.name)
    }
}

impl RootSigner for CertManagerSigner {
    fn sign<'a>(
        &'a self,
        request: &'a SigningRequest,
        lifetime: Duration,
    ) -> BoxFuture<'a, Result<String, SignerError>> {
        let timed_out = |_| Err("the API server does not respond".to_owned().into());
        tokio::time::timeout(ATTEMPT_TIMEOUT, self.attempt(request, lifetime))
            .map(move |result| result.unwrap_or_else(timed_out))
            .boxed()
    }

    fn discard<'a>(&'a self, request: &'a SigningRequest) -> BoxFuture<'a, ()> {
        async move {
            let (name, params) = (object_name(request), DeleteParams::default());
            let deleting = self.requests.delete(&name, &params);
            // The next attempt finds the object, and tries again.
            if let Ok(Err(error)) = tokio::time::timeout(SIGNING_TIMEOUT, deleting).await {
                debug!(name, %error, "cannot delete the CertificateRequest");
            }
        }
        .boxed()
    }
}

fn resource() -> ApiResource {
    let kind = GroupVersionKind::gvk("cert-manager.io", "v1", "CertificateRequest");
    ApiResource::from_gvk(&kind)
}

fn object_name(request: &SigningRequest) -> String {
    format!("maille-root-{}", request.id)
}

/// Returns whether an unsigned object has another subject, or was denied before a user's attempt.
fn is_superseded(object: &Value, request: &SigningRequest) -> bool {
    let csr = STANDARD.decode(object["spec"]["request"].as_str().unwrap_or_default());
    match request_state(&object["status"]) {
        RequestState::Signed(_) => false,
        RequestState::Denied(_) if !request.is_retry => true,
        _ => !request.has_subject_of(&csr.unwrap_or_default()),
    }
}

fn describe_error(name: &str, error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.code == 404 => format!(
            "cannot create the CertificateRequest {name}; check that cert-manager is installed"
        ),
        _ => format!(
            "cannot submit the CertificateRequest {name}: {}",
            error_chain(error)
        ),
    }
}

fn request_state(status: &Value) -> RequestState {
    let conditions = status["conditions"].as_array().into_iter().flatten();
    let find = |kind: &str| conditions.clone().find(|it| it["type"] == kind);
    let holds = |kind: &str| find(kind).filter(|it| it["status"] == "True");
    let message = |it: &Value| {
        it["message"]
            .as_str()
            .unwrap_or("no reason given")
            .to_owned()
    };
    let pem = |field: &str| {
        let bytes = STANDARD.decode(status[field].as_str().unwrap_or_default());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    };
    let ready = find("Ready");
    let failed = ready.filter(|it| it["reason"] == "Failed");
    if let Some(denied) = holds("Denied") {
        RequestState::Denied(message(denied))
    } else if let Some(failed) = holds("InvalidRequest").or(failed) {
        RequestState::Failed(format!("failed: {}", message(failed)))
    } else if holds("Ready").is_some() {
        RequestState::Signed(format!("{}\n{}", pem("certificate"), pem("ca")))
    } else if holds("Approved").is_none() {
        let text = "is not approved; check that cert-manager runs, and its approval policy";
        RequestState::Pending(text.to_owned())
    } else {
        let reason = ready.map_or("no issuer has responded".to_owned(), message);
        RequestState::Pending(format!("is pending: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use http::StatusCode;
    use parking_lot::Mutex;

    use super::*;
    use RequestState::{Denied, Failed, Pending, Signed};

    fn signing_request(subject: &str, is_retry: bool) -> SigningRequest {
        let mut params = rcgen::CertificateParams::default();
        params
            .distinguished_name
            .push(rcgen::DnType::OrganizationName, subject);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let der = STANDARD.encode(params.serialize_request(&key).unwrap().der());
        let label = "CERTIFICATE REQUEST";
        SigningRequest {
            id: "1".to_owned(),
            common_name: String::new(),
            csr: format!("-----BEGIN {label}-----\n{der}\n-----END {label}-----\n"),
            is_retry,
        }
    }

    #[test]
    fn only_another_subject_supersedes_a_pending_request() {
        let csr = STANDARD.encode(signing_request("old", true).csr);
        let pending = json!({"spec": {"request": csr}});
        assert!(!is_superseded(&pending, &signing_request("old", false)));
        assert!(is_superseded(&pending, &signing_request("new", true)));
    }

    #[tokio::test]
    async fn a_denied_request_is_replaced_only_when_a_user_asks_or_changes_the_subject() {
        let objects = Arc::new(Mutex::new(Vec::<Option<Value>>::new()));
        let stored = Arc::clone(&objects);
        let client = crate::stub::client(move |path, mut body| {
            let mut stored = stored.lock();
            if path.ends_with("/certificaterequests") {
                body["status"] = json!({"conditions": [{"type": "Denied", "status": "True"}]});
                stored.push(Some(body.take()));
            }
            // A deletion has options as its body.
            let object = stored.last_mut().and_then(|it| {
                if body.is_null() {
                    it.clone()
                } else {
                    it.take()
                }
            });
            let missing = json!({"status": "Failure", "reason": "NotFound", "code": 404});
            object.map_or((StatusCode::NOT_FOUND, missing), |it| (StatusCode::OK, it))
        });
        let issuer = CertManagerConfig {
            name: "company".to_owned(),
            kind: "Issuer".to_owned(),
            group: "cert-manager.io".to_owned(),
            namespace: None,
        };
        let signer = CertManagerSigner::new(client, issuer);
        for (subject, is_retry, created) in [
            ("old", false, 1),
            ("old", true, 1),
            ("old", false, 2),
            ("new", true, 3),
            ("new", true, 3),
        ] {
            let request = signing_request(subject, is_retry);
            let result = signer.sign(&request, Duration::ZERO).await;
            assert!(format!("{result:?}").contains("was denied"), "{result:?}");
            assert_eq!(objects.lock().len(), created);
        }
    }

    #[test]
    fn conditions_give_the_state_and_its_cause() {
        let state = |conditions: &[(&str, &str, &str)]| {
            let conditions = conditions.iter().map(|(kind, status, reason)| {
                json!({"type": kind, "status": status, "reason": reason, "message": "why"})
            });
            let conditions: Value = conditions.collect();
            request_state(&json!({"conditions": conditions, "certificate": "YQ==", "ca": "Yg=="}))
        };
        let approved = ("Approved", "True", "");
        assert!(matches!(state(&[]), Pending(text) if text.contains("not approved")));
        assert!(matches!(state(&[approved]), Pending(text) if text.contains("no issuer")));
        let ready = |status, reason| state(&[approved, ("Ready", status, reason)]);
        assert_eq!(ready("False", "Pending"), Pending("is pending: why".into()));
        assert_eq!(ready("False", "Failed"), Failed("failed: why".into()));
        assert_eq!(ready("True", "Issued"), Signed("a\nb".into()));
        let denied = state(&[("Denied", "True", "")]);
        assert_eq!(denied, Denied("why".into()));
    }
}
