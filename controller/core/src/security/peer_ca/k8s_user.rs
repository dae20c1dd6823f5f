//! Kubernetes users. A certificate carries the user's identity, and Kubernetes RBAC decides the
//! permissions.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rcgen::PublicKeyData;
use serde::{Deserialize, Serialize};

use super::init::InitError;
use super::secrets::ClusterSecrets;
use crate::security::pki;
use crate::security::pki::{CertificateInfo, SubjectNames, Validity};

/// The subject organization of a user certificate. The organizational unit holds the user as JSON.
const ORGANIZATION: &str = "kubernetes";
/// Long enough for commands that keep watching. Each call is authorized again, but with the groups
/// in the certificate.
const LIFETIME: i64 = 3600;
/// Bytes of JSON: enough for hundreds of groups. A TLS handshake message is limited to 64 KiB.
const MAX_USER_BYTES: usize = 32 << 10;

/// A user as the API server authenticated it, by any method.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct K8sUser {
    /// For example `ann@example.com`.
    pub name: String,
    /// May be empty.
    pub uid: String,
    /// All groups. Most RBAC rules bind to these.
    pub groups: Vec<String>,
    /// Extra attributes from the API server, such as a token's scopes, which authorizers may use.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl K8sUser {
    /// Reads the user in a certificate. Returns `None` for an administrator's or a controller's.
    pub fn from_certificate(info: &CertificateInfo) -> Option<Self> {
        (info.organization == ORGANIZATION)
            .then(|| serde_json::from_str(&info.unit).ok())
            .flatten()
    }
}

/// Issues a user certificate for `key`. Returns PEM, followed by the peer CA's certificates for
/// verifying controllers.
///
/// Fails if the user has too many groups or signing fails.
pub fn user_certificate(
    secrets: &ClusterSecrets,
    user: &K8sUser,
    key: &impl PublicKeyData,
) -> Result<String, InitError> {
    let json = serde_json::to_string(user).expect("strings and maps of strings always serialize");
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
    let leaf = secrets.issue(&names, Validity::starting_at(pki::now(), LIFETIME), key)?;
    Ok(pki::to_pem(&[leaf]) + &pki::to_pem(secrets.roots()))
}

/// An action to authorize with RBAC, in the API group `maille.dev`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AccessRequest {
    /// `get`, `create`, `update` or `delete`.
    pub verb: &'static str,
    /// Plural, such as `services`.
    pub resource: &'static str,
    /// Empty means all namespaces.
    pub namespace: String,
}

/// Kubernetes RBAC authorizer.
pub trait K8sRbac: Debug + Send + Sync + 'static {
    /// Whether a user may perform an action. Returns an error message if that cannot be determined.
    fn is_allowed(
        &self,
        user: &Arc<K8sUser>,
        request: AccessRequest,
    ) -> BoxFuture<'static, Result<bool, String>>;
}
