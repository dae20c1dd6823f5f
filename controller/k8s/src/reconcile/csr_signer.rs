//! Signer of users' CertificateSigningRequests. Issues a certificate in the name under which the
//! API server authenticated the requester.
//!
//! The API server writes that name into each request, for any authentication method, and it is
//! immutable.

use std::path::Path;

use futures_util::{StreamExt, stream};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestSpec,
};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use tracing::info;

use super::K8sReconcileError;
use crate::client::cache::CachedObjects;
use controller_core::identity::VerifiedCsr;
use controller_core::security::peer_ca::{ClusterSecrets, InitError, K8sUser, user_certificate};

/// The `signerName` of these requests.
pub(super) const SIGNER: &str = "maille.dev/person";
/// Enough for users and their scripts.
const MAX_CONCURRENT: usize = 16;

const APPROVED: &str = "Approved";
const DENIED: &str = "Denied";
const FAILED: &str = "Failed";

/// `secrets` is this controller's copy of the cluster's secrets.
pub(super) async fn reconcile(
    client: Client,
    secrets: &Path,
    requests: CachedObjects<CertificateSigningRequest>,
) -> Result<(), K8sReconcileError> {
    let requests = requests.into_iter().map(|(_, request)| request);
    let pending: Vec<_> = requests.filter(|request| is_pending(request)).collect();
    if pending.is_empty() {
        return Ok(());
    }
    let secrets = ClusterSecrets::load(secrets).map_err(InitError::from)?;
    let api: Api<CertificateSigningRequest> = Api::all(client);
    let results = pending
        .iter()
        .map(|request| process(&api, &secrets, request));
    let results: Vec<_> = results.collect();
    let results: Vec<_> = stream::iter(results)
        .buffer_unordered(MAX_CONCURRENT)
        .collect()
        .await;
    let result: Result<(), kube::Error> = results.into_iter().collect();
    Ok(result?)
}

fn is_pending(request: &CertificateSigningRequest) -> bool {
    let status = request.status.as_ref();
    let has_certificate = status.is_some_and(|status| status.certificate.is_some());
    !has_certificate && !has_condition(request, DENIED) && !has_condition(request, FAILED)
}

fn has_condition(request: &CertificateSigningRequest, condition: &str) -> bool {
    let status = request.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_ref());
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|item| item.type_ == condition)
}

/// Approves and signs a request, or denies it with a reason. A request that another party has
/// approved cannot be denied, so it is marked as failed.
async fn process(
    api: &Api<CertificateSigningRequest>,
    secrets: &ClusterSecrets,
    request: &CertificateSigningRequest,
) -> Result<(), kube::Error> {
    let (name, issued) = (request.name_any(), sign(secrets, &request.spec));
    let user = request.spec.username.as_deref().unwrap_or_default();
    let approved = has_condition(request, APPROVED);
    let (decision, message) = match &issued {
        Ok(_) => (APPROVED, "the API server authenticated the requester"),
        Err(reason) if approved => (FAILED, reason.as_str()),
        Err(reason) => (DENIED, reason.as_str()),
    };
    let condition =
        json!({"type": decision, "status": "True", "reason": "Maille", "message": message});
    let update = async {
        let parameters = PatchParams::default();
        // Make the write conditional: the cache may be stale, and a certificate must never be
        // replaced.
        let mut version = request.resource_version();
        if !approved {
            let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": [condition]}});
            let patch = Patch::Merge(patch);
            let decided = api.patch_approval(&name, &parameters, &patch).await?;
            version = decided.resource_version();
        }
        let status = match &issued {
            Ok(certificate) => {
                json!({"certificate": ByteString(certificate.clone().into_bytes())})
            }
            Err(_) if approved => {
                let existing = request.status.iter().flat_map(|status| &status.conditions);
                let existing = existing.flatten().map(|item| json!(item));
                json!({"conditions": existing.chain([condition]).collect::<Vec<_>>()})
            }
            Err(_) => return Ok(()),
        };
        let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
        api.patch_status(&name, &parameters, &Patch::Merge(patch))
            .await?;
        Ok::<_, kube::Error>(())
    };
    match update.await {
        // The request was processed or deleted in the meantime.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        Ok(()) => {
            info!(
                request = name,
                person = user,
                decision,
                "processed a user's certificate signing request"
            );
            Ok(())
        }
        failed => failed,
    }
}

fn sign(secrets: &ClusterSecrets, spec: &CertificateSigningRequestSpec) -> Result<String, String> {
    let request = xds_api::runtime::pem::parse_certificate_request(&spec.request.0);
    let request = request.map_err(|error| error.to_string())?;
    let key = VerifiedCsr::parse(&request).map_err(|error| error.to_string())?;
    let user = K8sUser {
        name: spec.username.clone().unwrap_or_default(),
        uid: spec.uid.clone().unwrap_or_default(),
        groups: spec.groups.clone().unwrap_or_default(),
        extra: spec.extra.clone().unwrap_or_default(),
    };
    user_certificate(secrets, &user, &key).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use parking_lot::Mutex;
    use std::sync::Arc;

    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use http::StatusCode;
    use rcgen::CertificateParams;
    use serde_json::Value;

    use super::*;
    use crate::stub;
    use controller_core::security::peer_ca::{new_kek, new_secrets, write_bundle};
    use controller_core::security::pki;
    use controller_core::security::pki::P256Key;
    use controller_core::util::telemetry::error_chain;

    fn request(name: &str, text: &str, status: Value) -> (String, Arc<CertificateSigningRequest>) {
        let spec = json!({"request": STANDARD.encode(text), "signerName": SIGNER, "username": "ann", "groups": ["shop"]});
        let metadata = json!({"name": name, "resourceVersion": "1"});
        let object = json!({"metadata": metadata, "spec": spec, "status": status});
        (
            name.to_owned(),
            Arc::new(serde_json::from_value(object).unwrap()),
        )
    }

    #[tokio::test]
    async fn no_request_is_processed_without_the_cluster_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let requests = [request("good", "", json!({}))];
        let client = stub::client(|path, _| panic!("unexpected request to {path}"));
        let result = reconcile(client, dir.path(), requests.into_iter().collect()).await;
        let text = error_chain(&result.unwrap_err());
        assert!(text.contains("no secrets found"), "{text}");
    }

    #[tokio::test]
    async fn externally_approved_invalid_request_fails_once() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = dir.path().join("secrets");
        write_bundle(&secrets, &new_secrets("mesh.local", &new_kek()).unwrap()).unwrap();
        let approved = json!({"conditions": [{"type": APPROVED, "status": "True"}]});
        let patches = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&patches);
        let client = stub::client(move |path, patch| {
            recorded.lock().push((path.to_owned(), patch));
            let (_, existing) = request("wrong", "", json!({}));
            (StatusCode::OK, serde_json::to_value(&*existing).unwrap())
        });
        let requests = [request("wrong", "nothing", approved)];
        reconcile(client.clone(), &secrets, requests.into_iter().collect())
            .await
            .unwrap();

        let (path, patch) = patches.lock().pop().unwrap();
        assert!(path.ends_with("/wrong/status"), "{path}");
        let status = &patch["status"];
        assert_eq!(status["conditions"][0]["type"], APPROVED);
        assert_eq!(status["conditions"][1]["type"], FAILED);
        let requests = [request("wrong", "nothing", status.clone())];
        reconcile(client, &secrets, requests.into_iter().collect())
            .await
            .unwrap();
        assert!(patches.lock().is_empty());
    }

    #[tokio::test]
    async fn certificate_names_the_authenticated_user() {
        let dir = tempfile::tempdir().unwrap();
        let secrets = dir.path().join("secrets");
        write_bundle(&secrets, &new_secrets("mesh.local", &new_kek()).unwrap()).unwrap();
        let key = P256Key::generate().unwrap();
        let csr = CertificateParams::default().serialize_request(&key);
        let csr = csr.unwrap().pem().unwrap();
        let done = json!({"certificate": "eA=="});
        let requests = [
            request("a-wrong", "nothing", json!({})),
            request("good", &csr, json!({})),
            request("served", &csr, done),
        ];
        let patches = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&patches);
        let client = stub::client(move |path, patch| {
            let name = path.split('/').nth(5).unwrap().to_owned();
            let (_, existing) = request(&name, "", json!({}));
            let mut object = serde_json::to_value(&*existing).unwrap();
            object["metadata"]["resourceVersion"] = json!("2");
            recorded.lock().push((path.to_owned(), patch));
            (StatusCode::OK, object)
        });
        reconcile(client, &secrets, requests.into_iter().collect())
            .await
            .unwrap();

        let patches = patches.lock();
        let patch_for = |suffix: &str| {
            let mut found = patches.iter().filter(|(path, _)| path.ends_with(suffix));
            let (_, patch) = found.next().unwrap();
            assert!(found.next().is_none(), "{suffix} is written twice");
            patch
        };
        assert_eq!(patches.len(), 3, "{patches:?}");
        let decision = |patch: &Value| patch["status"]["conditions"][0]["type"].clone();
        assert_eq!(decision(patch_for("/a-wrong/approval")), DENIED);
        assert_eq!(decision(patch_for("/good/approval")), APPROVED);
        let signed = patch_for("/good/status");
        assert_eq!(signed["metadata"]["resourceVersion"], "2");
        let pem = signed["status"]["certificate"].as_str().unwrap();
        let chain = pki::parse_pem(&STANDARD.decode(pem).unwrap()).unwrap();
        let info = pki::parse(&chain[0]).unwrap();
        assert_eq!(info.key_sha256, pki::fingerprint(key.spki()));
        let user = K8sUser::from_certificate(&info).unwrap();
        assert_eq!(
            (user.name.as_str(), user.groups),
            ("ann", vec!["shop".to_owned()])
        );
    }
}
