//! The cluster's secrets where Kubernetes keeps them: whichever controller comes first makes them, the others read them, and nobody writes over them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::peer_ca::{self, AdminGrant, ClusterSecrets, InitError, SecretsError};
use crate::telemetry::error_chain;

/// What `maille-controller init` makes for controllers, a key a file.
const CLUSTER_SECRET: &str = "maille-secrets";
/// An administrator: whoever may read it administers the mesh.
pub(super) const ADMIN_SECRET: &str = "maille-admin";
const ADMIN_NAME: &str = "admin";
/// An API server that restarts, or permissions that are on their way, take seconds; a pod that still has none is started again by its kubelet, which says so.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// One call.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Files by their names.
pub(super) type SecretData = BTreeMap<String, ByteString>;

/// The secrets are not there.
#[derive(Debug, thiserror::Error)]
pub enum EnsureSecretsError {
    /// The API server refused or was away for too long.
    #[error("cannot read or create the Secret {namespace}/{name}: {reason}")]
    Kubernetes {
        /// Where.
        namespace: String,
        /// Which.
        name: &'static str,
        /// In the API server's words.
        reason: String,
    },
    /// Somebody changed it.
    #[error(
        "the Secret {CLUSTER_SECRET} has no valid `{0}`: restore the Secret from a backup, or delete it if no controller has ever run with it"
    )]
    Incomplete(&'static str),
    /// They cannot be made, or not be written.
    #[error(transparent)]
    Generate(#[from] InitError),
    /// What was written cannot be used.
    #[error(transparent)]
    Load(#[from] SecretsError),
}

/// Sees to it that the secrets and an administrator are there, in the namespace of the client, and writes the secrets to `directory`, in place of older ones.
/// `endpoints` are admin ports, `host:port`, for the administrator. Answers the cluster's id.
///
/// # Errors
/// The API server refuses, or is away, for a minute; or what is there cannot be used.
pub async fn ensure_secrets(
    client: Client,
    directory: &Path,
    trust_domain: &str,
    endpoints: &[String],
) -> Result<String, EnsureSecretsError> {
    let store = SecretStore(Api::default_namespaced(client.clone()), client);
    let data = store.get_or_create(CLUSTER_SECRET, || {
        let generated = peer_ca::new_secrets(trust_domain, &peer_ca::new_kek())?;
        let files = peer_ca::bundle_files(&generated).into_iter();
        Ok(files
            .map(|(name, _, bytes)| (name.to_owned(), ByteString(bytes.to_vec())))
            .collect())
    });
    let data = data.await?;
    let file = |name: &str| data.get(name).map(|bytes| Bytes::copy_from_slice(&bytes.0));
    let bundle = peer_ca::bundle_from_files(file).map_err(EnsureSecretsError::Incomplete)?;
    peer_ca::replace_bundle(directory, &bundle)?;
    let secrets = ClusterSecrets::load(directory)?;
    let admin = store.get_or_create(ADMIN_SECRET, || admin_secret_data(&secrets, endpoints));
    admin.await?;
    Ok(bundle.cluster_id)
}

/// One who may do everything, as kept under `ADMIN`.
pub(super) fn admin_secret_data(
    secrets: &ClusterSecrets,
    endpoints: &[String],
) -> Result<SecretData, InitError> {
    let generated =
        peer_ca::admin_files(secrets, ADMIN_NAME, &AdminGrant::full_access(), endpoints)?;
    let files = generated.files.iter();
    let files = files.map(|(name, _, bytes)| ((*name).to_owned(), ByteString(bytes.to_vec())));
    Ok(files.collect())
}

/// The namespace's Secrets.
struct SecretStore(Api<Secret>, Client);

impl SecretStore {
    /// What is kept under the name; where nothing is, what `make` makes, unless somebody else is faster.
    async fn get_or_create(
        &self,
        name: &'static str,
        generate: impl Fn() -> Result<SecretData, InitError>,
    ) -> Result<SecretData, EnsureSecretsError> {
        let deadline = Instant::now() + TOTAL_TIMEOUT;
        let mut last_reason = String::new();
        loop {
            let reason =
                match tokio::time::timeout(REQUEST_TIMEOUT, self.read_or_create(name, &generate))
                    .await
                {
                    Ok(Ok(files)) => return Ok(files),
                    Ok(Err(CreateSecretError::Generate(error))) => return Err(error.into()),
                    Ok(Err(CreateSecretError::Request(reason))) => reason,
                    Err(_) => format!("no response within {REQUEST_TIMEOUT:?}"),
                };
            if Instant::now() + RETRY_INTERVAL >= deadline {
                let namespace = self.1.default_namespace().to_owned();
                return Err(EnsureSecretsError::Kubernetes {
                    namespace,
                    name,
                    reason,
                });
            }
            if reason != last_reason {
                warn!(
                    secret = name,
                    why = reason,
                    "cannot read or create the Secret; retrying"
                );
                last_reason = reason;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn read_or_create(
        &self,
        name: &str,
        generate: &impl Fn() -> Result<SecretData, InitError>,
    ) -> Result<SecretData, CreateSecretError> {
        if let Some(existing) = self.0.get_opt(name).await? {
            return Ok(existing.data.unwrap_or_default());
        }
        let files = generate().map_err(CreateSecretError::Generate)?;
        let labels = [
            ("app.kubernetes.io/part-of", "maille"),
            ("app.kubernetes.io/managed-by", "maille-controller"),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let secret = Secret {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                labels: Some(labels.into()),
                ..ObjectMeta::default()
            },
            data: Some(files.clone()),
            ..Secret::default()
        };
        match self.0.create(&PostParams::default(), &secret).await {
            Ok(_) => {
                info!(secret = name, "created the Secret");
                Ok(files)
            }
            // Another controller was faster.
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                let existing = self.0.get(name).await?;
                Ok(existing.data.unwrap_or_default())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Why an attempt failed.
enum CreateSecretError {
    /// What was to be kept could not be made: it will not be better next time.
    Generate(InitError),
    /// The API server's words, or those about the way to it.
    Request(String),
}

impl From<kube::Error> for CreateSecretError {
    fn from(error: kube::Error) -> Self {
        Self::Request(match error {
            kube::Error::Api(status) => status.message,
            other => error_chain(&other),
        })
    }
}
