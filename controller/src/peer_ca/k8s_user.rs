//! Somebody whom Kubernetes knows: who that is stands in a certificate, and Kubernetes' own rules say what that one may.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rcgen::PublicKeyData;
use serde::{Deserialize, Serialize};

use super::init::{InitError, validity_for};
use super::secrets::ClusterSecrets;
use crate::pki::{self, CertificateInfo, CertificatePurpose, SubjectNames};

/// The organization in the subject of such a certificate; its unit is the person, as JSON.
const ORGANIZATION: &str = "kubernetes";
/// For commands that go on showing something. What its holder may do is asked at each call, but by the groups that stand in it.
const LIFETIME: i64 = 3600;
/// Bytes of JSON: hundreds of groups. A TLS handshake has no room for more than 64 KiB.
const MAX_USER_BYTES: usize = 32 << 10;

/// A user as the API server knows him, however he has proved it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct K8sUser {
    /// For example `ann@example.com`.
    pub name: String,
    /// May be empty.
    pub uid: String,
    /// All of them: rules are mostly about these.
    pub groups: Vec<String>,
    /// What else the API server has found out. Some rules are about that, too, such as the scopes of a token.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl K8sUser {
    /// Whom a certificate names; nobody where it is an administrator's or a controller's.
    pub fn from_certificate(info: &CertificateInfo) -> Option<Self> {
        (info.organization == ORGANIZATION)
            .then(|| serde_json::from_str(&info.unit).ok())
            .flatten()
    }
}

/// Makes a person's certificate for the holder of a key: PEM, with the peer CA's own behind it, by which controllers are known.
///
/// # Errors
/// The person has too many groups, or the signature fails.
pub fn user_certificate(
    secrets: &ClusterSecrets,
    user: &K8sUser,
    key: &impl PublicKeyData,
) -> Result<String, InitError> {
    let json = serde_json::to_string(user).expect("texts, and maps of them");
    if json.len() > MAX_USER_BYTES {
        let (bytes, name) = (json.len(), &user.name);
        return Err(InitError::Grant(format!(
            "the groups of {name} total {bytes} bytes, but a certificate can hold at most {MAX_USER_BYTES}"
        )));
    }
    let names = SubjectNames {
        common_name: user.name.clone(),
        organization: ORGANIZATION.to_owned(),
        unit: json,
        ..SubjectNames::default()
    };
    let (ca, ca_key) = secrets.signer();
    let leaf = pki::issue(
        &names,
        CertificatePurpose::Leaf,
        validity_for(LIFETIME),
        key,
        ca,
        ca_key,
    )?;
    Ok(pki::to_pem(&[leaf]) + &pki::to_pem(secrets.roots()))
}

/// What is asked of Kubernetes' rules, in the API group `maille.dev`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AccessRequest {
    /// `get`, `create`, `update` or `delete`.
    pub verb: &'static str,
    /// In the plural, such as `services`.
    pub resource: &'static str,
    /// Empty: all of them at once.
    pub namespace: String,
}

/// Kubernetes' rules.
pub trait K8sRbac: Debug + Send + Sync + 'static {
    /// Whether they let a person do something; an error, in words, where nobody can tell.
    fn is_allowed(
        &self,
        user: &Arc<K8sUser>,
        request: AccessRequest,
    ) -> BoxFuture<'static, Result<bool, String>>;
}
