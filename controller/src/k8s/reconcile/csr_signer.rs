//! Certificates for people: whoever asks for one through Kubernetes gets it in the name that the API server knows him by.
//!
//! The API server itself writes that name into each request, whatever a kubeconfig proves it with, and nobody can change it.

use std::path::Path;

use futures_util::{StreamExt, stream};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestSpec,
};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject;
use serde_json::json;
use tracing::info;

use super::KeepError;
use crate::identity::RequestedKey;
use crate::k8s::cache::Objects;
use crate::peer_ca::{InitError, Person, Secrets, person_certificate};

/// Whom requests name as their signer.
pub(super) const SIGNER: &str = "maille.dev/person";
/// People and their scripts.
const AT_ONCE: usize = 16;

const APPROVED: &str = "Approved";
const DENIED: &str = "Denied";
const FAILED: &str = "Failed";

/// `secrets` is the controller's own copy of the cluster's.
pub(super) async fn keep(
    client: Client,
    secrets: &Path,
    requests: Objects<CertificateSigningRequest>,
) -> Result<(), KeepError> {
    let requests = requests.into_iter().map(|(_, request)| request);
    let waiting: Vec<_> = requests.filter(|request| is_waiting(request)).collect();
    if waiting.is_empty() {
        return Ok(());
    }
    let secrets = Secrets::load(secrets).map_err(InitError::from)?;
    let all: Api<CertificateSigningRequest> = Api::all(client);
    let answers = waiting
        .iter()
        .map(|request| answer(&all, &secrets, request));
    let answers: Vec<_> = answers.collect();
    let answers: Vec<_> = stream::iter(answers)
        .buffer_unordered(AT_ONCE)
        .collect()
        .await;
    let answered: Result<(), kube::Error> = answers.into_iter().collect();
    Ok(answered?)
}

fn is_waiting(request: &CertificateSigningRequest) -> bool {
    let status = request.status.as_ref();
    let has_one = status.is_some_and(|status| status.certificate.is_some());
    !has_one && !has(request, DENIED) && !has(request, FAILED)
}

fn has(request: &CertificateSigningRequest, condition: &str) -> bool {
    let status = request.status.as_ref();
    let conditions = status.and_then(|status| status.conditions.as_ref());
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|one| one.type_ == condition)
}

/// Approves and signs, or denies with the reason. What somebody else has approved fails instead: it cannot be denied any more.
async fn answer(
    all: &Api<CertificateSigningRequest>,
    secrets: &Secrets,
    request: &CertificateSigningRequest,
) -> Result<(), kube::Error> {
    let (name, made) = (request.name_any(), certificate(secrets, &request.spec));
    let person = request.spec.username.as_deref().unwrap_or_default();
    let approved = has(request, APPROVED);
    let (decision, message) = match &made {
        Ok(_) => (APPROVED, "the API server authenticated the requester"),
        Err(why) if approved => (FAILED, why.as_str()),
        Err(why) => (DENIED, why.as_str()),
    };
    let condition =
        json!({"type": decision, "status": "True", "reason": "Maille", "message": message});
    let written = async {
        let parameters = PatchParams::default();
        // Only over what was read: what is known here may be a moment old, and a certificate is never replaced.
        let mut version = request.resource_version();
        if !approved {
            let patch = json!({"metadata": {"resourceVersion": version}, "status": {"conditions": [condition]}});
            let patch = Patch::Merge(patch);
            let decided = all.patch_approval(&name, &parameters, &patch).await?;
            version = decided.resource_version();
        }
        let status = match &made {
            Ok(certificate) => {
                json!({"certificate": ByteString(certificate.clone().into_bytes())})
            }
            Err(_) if approved => {
                let known = request.status.iter().flat_map(|status| &status.conditions);
                let known = known.flatten().map(|one| json!(one));
                json!({"conditions": known.chain([condition]).collect::<Vec<_>>()})
            }
            Err(_) => return Ok(()),
        };
        let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
        all.patch_status(&name, &parameters, &Patch::Merge(patch))
            .await?;
        Ok::<_, kube::Error>(())
    };
    match written.await {
        // It has been answered meanwhile, or has gone.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
        Ok(()) => {
            info!(
                request = name,
                person, decision, "processed a user's certificate signing request"
            );
            Ok(())
        }
        failed => failed,
    }
}

fn certificate(secrets: &Secrets, asked: &CertificateSigningRequestSpec) -> Result<String, String> {
    let request = CertificateSigningRequestDer::from_pem_slice(&asked.request.0);
    let request = request.map_err(|error| error.to_string())?;
    let key = RequestedKey::of(&request).map_err(|error| error.to_string())?;
    let person = Person {
        name: asked.username.clone().unwrap_or_default(),
        uid: asked.uid.clone().unwrap_or_default(),
        groups: asked.groups.clone().unwrap_or_default(),
        extra: asked.extra.clone().unwrap_or_default(),
    };
    person_certificate(secrets, &person, &key).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::{Arc, Mutex};

    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use http::StatusCode;
    use rcgen::CertificateParams;
    use serde_json::Value;

    use super::*;
    use crate::k8s::stub;
    use crate::peer_ca::{new_kek, new_secrets, write_copy};
    use crate::pki::{self, P256Key};
    use crate::telemetry::full_text;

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
    async fn without_the_clusters_secrets_nobody_is_answered() {
        let here = tempfile::tempdir().unwrap();
        let requests = [request("good", "", json!({}))];
        let client = stub::client(|path, _| panic!("{path} is called"));
        let failure = keep(client, here.path(), requests.into_iter().collect()).await;
        let text = full_text(&failure.unwrap_err());
        assert!(text.contains("no secrets found"), "{text}");
    }

    #[tokio::test]
    async fn what_somebody_else_approved_and_nobody_can_sign_fails_once() {
        let here = tempfile::tempdir().unwrap();
        let secrets = here.path().join("secrets");
        write_copy(&secrets, &new_secrets("mesh.local", &new_kek()).unwrap()).unwrap();
        let approved = json!({"conditions": [{"type": APPROVED, "status": "True"}]});
        let written = Arc::new(Mutex::new(Vec::new()));
        let notes = Arc::clone(&written);
        let client = stub::client(move |path, patch| {
            notes.lock().unwrap().push((path.to_owned(), patch));
            let (_, known) = request("wrong", "", json!({}));
            (StatusCode::OK, serde_json::to_value(&*known).unwrap())
        });
        let requests = [request("wrong", "nothing", approved)];
        keep(client.clone(), &secrets, requests.into_iter().collect())
            .await
            .unwrap();

        let (path, patch) = written.lock().unwrap().pop().unwrap();
        assert!(path.ends_with("/wrong/status"), "{path}");
        let status = &patch["status"];
        assert_eq!(status["conditions"][0]["type"], APPROVED);
        assert_eq!(status["conditions"][1]["type"], FAILED);
        let requests = [request("wrong", "nothing", status.clone())];
        keep(client, &secrets, requests.into_iter().collect())
            .await
            .unwrap();
        assert!(written.lock().unwrap().is_empty());
    }

    #[tokio::test]
    async fn who_asks_gets_a_certificate_in_the_name_that_the_api_server_knows() {
        let here = tempfile::tempdir().unwrap();
        let secrets = here.path().join("secrets");
        write_copy(&secrets, &new_secrets("mesh.local", &new_kek()).unwrap()).unwrap();
        let key = P256Key::generate().unwrap();
        let asked = CertificateParams::default().serialize_request(&key);
        let asked = asked.unwrap().pem().unwrap();
        let done = json!({"certificate": "eA=="});
        let requests = [
            request("a-wrong", "nothing", json!({})),
            request("good", &asked, json!({})),
            request("served", &asked, done),
        ];
        let written = Arc::new(Mutex::new(Vec::new()));
        let notes = Arc::clone(&written);
        let client = stub::client(move |path, patch| {
            let name = path.split('/').nth(5).unwrap().to_owned();
            let (_, known) = request(&name, "", json!({}));
            let mut object = serde_json::to_value(&*known).unwrap();
            object["metadata"]["resourceVersion"] = json!("2");
            notes.lock().unwrap().push((path.to_owned(), patch));
            (StatusCode::OK, object)
        });
        keep(client, &secrets, requests.into_iter().collect())
            .await
            .unwrap();

        let written = written.lock().unwrap();
        let of = |end: &str| {
            let mut found = written.iter().filter(|(path, _)| path.ends_with(end));
            let (_, patch) = found.next().unwrap();
            assert!(found.next().is_none(), "{end} is written twice");
            patch
        };
        assert_eq!(written.len(), 3, "{written:?}");
        let decision = |patch: &Value| patch["status"]["conditions"][0]["type"].clone();
        assert_eq!(decision(of("/a-wrong/approval")), DENIED);
        assert_eq!(decision(of("/good/approval")), APPROVED);
        let signed = of("/good/status");
        assert_eq!(signed["metadata"]["resourceVersion"], "2");
        let pem = signed["status"]["certificate"].as_str().unwrap();
        let chain = pki::parse_pem(&STANDARD.decode(pem).unwrap()).unwrap();
        let facts = pki::parse(&chain[0]).unwrap();
        assert_eq!(facts.key_sha256, pki::fingerprint(key.public_info()));
        let person = Person::of(&facts).unwrap();
        assert_eq!(
            (person.name.as_str(), person.groups),
            ("ann", vec!["shop".to_owned()])
        );
    }
}
