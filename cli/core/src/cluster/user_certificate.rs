//! Authenticates a Kubernetes user through a CertificateSigningRequest. The API server writes the
//! user's name into the request, whether the kubeconfig uses a certificate, a token or an exec
//! plugin. The leader then signs a certificate for that name.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Credentials;
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;
use crate::util::json::ValueExt;
use crate::util::retry::try_poll_until;

const CSR_PATH: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// The signer name that the controllers watch for.
const SIGNER: &str = "maille.dev/person";
/// Allows for an election. After that, no controller is able to sign.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(3);
/// The API calls that issuance takes: a controller's watch, approval and signing, and the read.
const API_CALLS: u32 = 4;
/// Signing takes tens of milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The line that closes a PEM certificate.
const PEM_END: &str = "-----END CERTIFICATE-----\n";

/// Generates a key, and obtains a certificate for the user.
///
/// # Errors
/// The user may not create the request, or no controller signs it.
pub(super) async fn request_certificate(kubernetes: &Kubernetes) -> Outcome<Credentials> {
    let failed =
        |error: rcgen::Error| Failure::failed("cannot generate a private key").caused_by(error);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let request = CertificateParams::default().serialize_request(&key);
    let request = request
        .and_then(|generated| generated.pem())
        .map_err(failed)?;
    let name = format!("maille-{}", hex::encode(rand::random::<[u8; 8]>()));
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"name": name},
        "spec": {"request": STANDARD.encode(request), "signerName": SIGNER, "usages": ["digital signature", "client auth"]},
    });
    let started = Instant::now();
    kubernetes.post(CSR_PATH, &object).await?;
    let limit = signing_timeout(started.elapsed());
    let path = format!("{CSR_PATH}/{name}");
    let probe = async || issued_chain(&kubernetes.get(&path).await?.unwrap_or_default()["status"]);
    let Some(chain) = try_poll_until(limit, POLL_INTERVAL, probe, Option::is_some).await? else {
        let message = "no controller signed your certificate request: there is no leader";
        let hint = "`kubectl get csr` shows the request; see docs/guides/admin-access.md for another way to authenticate";
        return Err(Failure::new(Exit::Unreachable, message).hint(hint));
    };
    credentials(&name, &chain, &key)
}

/// Scales the timeout with the API server's latency, so that it is not blamed on the controllers.
fn signing_timeout(latency: Duration) -> Duration {
    SIGNING_TIMEOUT + API_CALLS * latency
}

/// Returns the certificate chain once it has been issued.
fn issued_chain(status: &Value) -> Outcome<Option<String>> {
    let mut conditions = status["conditions"].items();
    if let Some(denied) = conditions.find(|condition| condition["type"] == "Denied") {
        let reason = denied["message"].text();
        let message = format!("the controllers denied your certificate request: {reason}");
        return Err(Failure::new(Exit::Denied, message));
    }
    let decode = |encoded: &str| {
        let bytes = STANDARD.decode(encoded).ok()?;
        String::from_utf8(bytes).ok()
    };
    Ok(status["certificate"].as_str().and_then(decode))
}

/// The first certificate is the user's. The rest are the CAs of the controllers' certificates.
fn credentials(name: &str, chain: &str, key: &KeyPair) -> Outcome<Credentials> {
    let end = chain
        .find(PEM_END)
        .map_or(chain.len(), |offset| offset + PEM_END.len());
    let (leaf, authorities) = chain.split_at(end);
    Credentials::read(&format!("the certificate request {name}"), |file| {
        let text = match file {
            "client.key" => key.serialize_pem(),
            "client.crt" => leaf.to_owned(),
            _ => authorities.to_owned(),
        };
        Ok(text.into_bytes())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_issued_chain_has_the_user_certificate_and_the_cas() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let generated = CertificateParams::default().self_signed(&key).unwrap();
        let status = |chain: &str| json!({"certificate": STANDARD.encode(chain)});
        let full_chain = generated.pem().repeat(2);
        let chain = issued_chain(&status(&full_chain)).unwrap().unwrap();
        credentials("a", &chain, &key).unwrap();
        // Without a CA, controllers could not be verified.
        let leaf_only = &full_chain[..full_chain.len() / 2];
        credentials("a", leaf_only, &key).unwrap_err();
    }

    #[test]
    fn the_timeout_grows_with_api_server_latency() {
        assert_eq!(signing_timeout(Duration::ZERO), SIGNING_TIMEOUT);
        assert_eq!(
            signing_timeout(Duration::from_secs(2)),
            Duration::from_secs(11)
        );
    }

    #[test]
    fn a_denied_request_fails_with_the_reason_and_a_pending_one_waits() {
        assert_eq!(issued_chain(&json!({})).unwrap(), None);
        assert_eq!(
            issued_chain(&json!({"conditions": [{"type": "Approved"}]})).unwrap(),
            None
        );
        let denied = json!({"conditions": [{"type": "Denied", "message": "too many groups"}]});
        let denied = issued_chain(&denied).unwrap_err();
        assert!(denied.to_string().contains("too many groups"), "{denied}");
        assert_eq!(denied.exit(), Exit::Denied);
    }
}
