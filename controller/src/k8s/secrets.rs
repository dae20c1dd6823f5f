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

use crate::peer_ca::{self, Grant, InitError, Secrets, SecretsError};
use crate::telemetry::full_text;

/// What `maille-controller init` makes for controllers, a key a file.
const SECRETS: &str = "maille-secrets";
/// An administrator: whoever may read it administers the mesh.
pub(super) const ADMIN: &str = "maille-admin";
const ADMIN_NAME: &str = "admin";
/// An API server that restarts, or permissions that are on their way, take seconds; a pod that still has none is started again by its kubelet, which says so.
const LIMIT: Duration = Duration::from_secs(60);
/// Between two attempts.
const PAUSE: Duration = Duration::from_secs(1);
/// One call.
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// Files by their names.
pub(super) type Files = BTreeMap<String, ByteString>;

/// The secrets are not there.
#[derive(Debug, thiserror::Error)]
pub enum KeepingError {
    /// The API server refused or was away for too long.
    #[error("cannot read or create the Secret {namespace}/{name}: {why}")]
    Kubernetes {
        /// Where.
        namespace: String,
        /// Which.
        name: &'static str,
        /// In the API server's words.
        why: String,
    },
    /// Somebody changed it.
    #[error(
        "the Secret {SECRETS} has no valid `{0}`: restore the Secret from a backup, or delete it if no controller has ever run with it"
    )]
    Incomplete(&'static str),
    /// They cannot be made, or not be written.
    #[error(transparent)]
    Make(#[from] InitError),
    /// What was written cannot be used.
    #[error(transparent)]
    Use(#[from] SecretsError),
}

/// Sees to it that the secrets and an administrator are there, in the namespace of the client, and writes the secrets to `directory`, in place of older ones.
/// `endpoints` are admin ports, `host:port`, for the administrator. Answers the cluster's id.
///
/// # Errors
/// The API server refuses, or is away, for a minute; or what is there cannot be used.
pub async fn keep_secrets(
    client: Client,
    directory: &Path,
    trust_domain: &str,
    endpoints: &[String],
) -> Result<String, KeepingError> {
    let keeper = Keeper(Api::default_namespaced(client.clone()), client);
    let kept = keeper.obtain(SECRETS, || {
        let made = peer_ca::new_secrets(trust_domain, &peer_ca::new_kek())?;
        let files = peer_ca::files_of(&made).into_iter();
        Ok(files
            .map(|(name, _, bytes)| (name.to_owned(), ByteString(bytes.to_vec())))
            .collect())
    });
    let kept = kept.await?;
    let file = |name: &str| kept.get(name).map(|bytes| Bytes::copy_from_slice(&bytes.0));
    let copy = peer_ca::copy_from(file).map_err(KeepingError::Incomplete)?;
    peer_ca::replace_copy(directory, &copy)?;
    let secrets = Secrets::load(directory)?;
    let admin = keeper.obtain(ADMIN, || administrator(&secrets, endpoints));
    admin.await?;
    Ok(copy.cluster_id)
}

/// One who may do everything, as kept under `ADMIN`.
pub(super) fn administrator(secrets: &Secrets, endpoints: &[String]) -> Result<Files, InitError> {
    let made = peer_ca::admin_files(secrets, ADMIN_NAME, &Grant::everything(), endpoints)?;
    let files = made.files.iter();
    let files = files.map(|(name, _, bytes)| ((*name).to_owned(), ByteString(bytes.to_vec())));
    Ok(files.collect())
}

/// The namespace's Secrets.
struct Keeper(Api<Secret>, Client);

impl Keeper {
    /// What is kept under the name; where nothing is, what `make` makes, unless somebody else is faster.
    async fn obtain(
        &self,
        name: &'static str,
        make: impl Fn() -> Result<Files, InitError>,
    ) -> Result<Files, KeepingError> {
        let deadline = Instant::now() + LIMIT;
        let mut said = String::new();
        loop {
            let why = match tokio::time::timeout(CALL_LIMIT, self.read_or_create(name, &make)).await
            {
                Ok(Ok(files)) => return Ok(files),
                Ok(Err(Attempt::Make(failure))) => return Err(failure.into()),
                Ok(Err(Attempt::Call(why))) => why,
                Err(_) => format!("no response within {CALL_LIMIT:?}"),
            };
            if Instant::now() + PAUSE >= deadline {
                let namespace = self.1.default_namespace().to_owned();
                return Err(KeepingError::Kubernetes {
                    namespace,
                    name,
                    why,
                });
            }
            if why != said {
                warn!(
                    secret = name,
                    why, "cannot read or create the Secret; retrying"
                );
                said = why;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn read_or_create(
        &self,
        name: &str,
        make: &impl Fn() -> Result<Files, InitError>,
    ) -> Result<Files, Attempt> {
        if let Some(there) = self.0.get_opt(name).await? {
            return Ok(there.data.unwrap_or_default());
        }
        let files = make().map_err(Attempt::Make)?;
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
                let there = self.0.get(name).await?;
                Ok(there.data.unwrap_or_default())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Why an attempt failed.
enum Attempt {
    /// What was to be kept could not be made: it will not be better next time.
    Make(InitError),
    /// The API server's words, or those about the way to it.
    Call(String),
}

impl From<kube::Error> for Attempt {
    fn from(error: kube::Error) -> Self {
        Self::Call(match error {
            kube::Error::Api(status) => status.message,
            other => full_text(&other),
        })
    }
}
