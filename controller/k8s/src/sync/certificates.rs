//! Syncs the Secrets and ConfigMaps that gateways, TLS policies and the settings reference.
//!
//! The watches deliver only metadata, and only referenced objects are fetched. A private key is
//! sealed as soon as it arrives. The objects are fetched before the change that references them is
//! proposed, so that a listener can switch to another Secret without being invalid in between.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1 as core;
use kube::{Api, Client};
use tokio::time::Instant;
use tracing::warn;
use xds_api::runtime::pem;

use super::pending::{ItemKey, ObservedItem, PendingChanges};
use crate::client::timeout::with_request_timeout;
use crate::gateways::same_gateways;
use crate::translate;
use controller_core::identity::KeySealer;
use controller_core::util::telemetry::error_chain;
use controller_model::kinds::backend_tls_policy::CLIENT_CERTIFICATE_OPTION;
use controller_model::kinds::secret::{CRL_KEY, HEADERS_KEY, USERS_KEY};
use controller_model::kinds::{ConfigMapSpec, Metadata, Object, SecretSpec, StringFormat};
use controller_model::limits::MAX_OBJECT_BYTES;
use controller_model::{Command, Kind, Mesh, Name, ObjectKey, Observe, ObservedObject, State};

/// Limit on concurrent requests.
const MAX_CONCURRENT: usize = 8;
/// How long fetching may delay all other changes from Kubernetes. The rest is fetched later.
const FETCH_BUDGET: Duration = Duration::from_secs(2);
/// Delay after a round that left objects unfetched.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The referenced Secrets and ConfigMaps of one term.
pub(super) struct CertificateSync {
    client: Client,
    sealer: KeySealer,
    wanted: BTreeSet<ObjectKey>,
    /// The mesh from which `wanted` was derived.
    basis: Option<Mesh>,
    /// The wanted objects that may have changed since they were fetched.
    stale: BTreeSet<ObjectKey>,
    /// When to fetch again after an incomplete round.
    pub(super) retry_at: Option<Instant>,
    is_failing: bool,
}

impl CertificateSync {
    pub(super) fn new(client: &Client, sealer: KeySealer) -> Self {
        Self {
            client: with_request_timeout(client),
            sealer,
            wanted: BTreeSet::new(),
            basis: None,
            stale: BTreeSet::new(),
            retry_at: None,
            is_failing: false,
        }
    }

    /// Records that an object changed or was deleted. `None` stands for all objects of the kind.
    pub(super) fn mark_stale(&mut self, kind: Kind, name: Option<Name>) {
        match name.map(|name| ObjectKey::new(kind, name)) {
            Some(key) => self.stale.extend(self.wanted.get(&key).cloned()),
            None => {
                let of_kind = self.wanted.iter().filter(|key| key.kind() == kind);
                self.stale.extend(of_kind.cloned());
            }
        }
    }

    /// Whether the set of wanted objects is that of this mesh.
    pub(super) fn is_current(&self, mesh: &Mesh) -> bool {
        self.basis.as_ref().is_some_and(|basis| {
            same_gateways(basis, mesh)
                && basis.settings() == mesh.settings()
                && basis
                    .basic_auth_policies()
                    .ptr_eq(mesh.basic_auth_policies())
                && basis
                    .backend_tls_policies()
                    .ptr_eq(mesh.backend_tls_policies())
        })
    }

    /// Adds to `pending` the changes to Secrets and ConfigMaps that the state needs once `batch` is
    /// applied. Returns whether there were any.
    pub(super) async fn refresh(
        &mut self,
        state: &State,
        batch: &Observe,
        pending: &mut PendingChanges,
    ) -> bool {
        let released = if may_change_references(batch) {
            self.update_wanted(&state.dry_run("", Command::Observe(batch.clone())).0)
        } else {
            self.update_wanted(state)
        };
        let has_released = !released.is_empty();
        for key in released {
            pending.delete(ItemKey::Object(key));
        }
        self.retry_at = self.retry_at.filter(|time| Instant::now() < *time);
        if self.stale.is_empty() || self.retry_at.is_some() {
            return has_released;
        }
        let stale_count = self.stale.len();
        self.fetch_stale(state, pending).await;
        if !self.stale.is_empty() {
            self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
        }
        has_released || self.stale.len() < stale_count
    }

    /// Derives the wanted objects from a state. Returns those that are no longer wanted.
    fn update_wanted(&mut self, state: &State) -> Vec<ObjectKey> {
        let mesh = state.mesh();
        if self.is_current(mesh) {
            return Vec::new();
        }
        let mut wanted = mesh.wanted_certificates();
        // The name becomes part of a request path.
        wanted.retain(|key| {
            mesh.is_k8s_namespace(&key.name.namespace)
                && StringFormat::Subdomain.check(&key.name.name).is_ok()
        });
        self.stale.retain(|key| wanted.contains(key));
        self.stale.extend(wanted.difference(&self.wanted).cloned());
        let mut known = std::mem::replace(&mut self.wanted, wanted);
        // An earlier leader may have committed others.
        if self.basis.replace(mesh.clone()).is_none() {
            let committed = state.observed().keys();
            known.extend(
                committed
                    .filter(|key| holds_certificates(key.kind()))
                    .cloned(),
            );
        }
        known.difference(&self.wanted).cloned().collect()
    }

    async fn fetch_stale(&mut self, state: &State, pending: &mut PendingChanges) {
        let state = Arc::new(state.clone());
        let mut fetches = Vec::new();
        for key in self.stale.clone() {
            let (client, sealer) = (self.client.clone(), self.sealer.clone());
            fetches.push(fetch(client, sealer, Arc::clone(&state), key));
        }
        let mut results = stream::iter(fetches).buffer_unordered(MAX_CONCURRENT);
        let deadline = Instant::now() + FETCH_BUDGET;
        while let Ok(Some((key, result))) = tokio::time::timeout_at(deadline, results.next()).await
        {
            match result {
                Ok(Some(object)) => pending.upsert(ObservedItem::Object(object)),
                Ok(None) => pending.delete(ItemKey::Object(key.clone())),
                Err(error) => {
                    if !std::mem::replace(&mut self.is_failing, true) {
                        warn!(%key, %error, "cannot sync a certificate of a gateway; retrying");
                    }
                    continue;
                }
            }
            self.stale.remove(&key);
        }
        self.is_failing &= !self.stale.is_empty();
    }
}

const fn holds_certificates(kind: Kind) -> bool {
    matches!(kind, Kind::Secret | Kind::ConfigMap)
}

fn may_change_references(batch: &Observe) -> bool {
    let changed = batch.objects.iter().map(|object| &object.key);
    let mut kinds = changed.chain(&batch.deleted_objects).map(|key| key.kind());
    kinds.any(|kind| {
        matches!(
            kind,
            Kind::BackendTlsPolicy | Kind::BasicAuthPolicy | Kind::MeshSettings
        ) || (kind.is_gateway_kind() && !holds_certificates(kind))
    })
}

/// Fetches and translates an object. The result is `None` if it does not exist or is too large.
async fn fetch(
    client: Client,
    sealer: KeySealer,
    state: Arc<State>,
    key: ObjectKey,
) -> (ObjectKey, Result<Option<ObservedObject>, String>) {
    let Name { namespace, name } = &key.name;
    let result = if key.kind() == Kind::Secret {
        let secrets = Api::<core::Secret>::namespaced(client, namespace);
        match secrets.get_opt(name).await {
            Ok(Some(secret)) => translate_secret(&key, &secret, &sealer, &state),
            Ok(None) => Ok(None),
            Err(error) => Err(error_chain(&error)),
        }
    } else {
        let config_maps = Api::<core::ConfigMap>::namespaced(client, namespace);
        match config_maps.get_opt(name).await {
            Ok(found) => Ok(found.and_then(|found| translate_config_map(&key, &found))),
            Err(error) => Err(error_chain(&error)),
        }
    };
    (key, result.map(|found| found.filter(fits)))
}

fn fits(object: &ObservedObject) -> bool {
    let (key, bytes) = (&object.key, object.json.len());
    if bytes > MAX_OBJECT_BYTES {
        warn!(%key, bytes, limit = MAX_OBJECT_BYTES, "ignoring an object with too many certificates; split it");
    }
    bytes <= MAX_OBJECT_BYTES
}

fn translate_secret(
    key: &ObjectKey,
    secret: &core::Secret,
    sealer: &KeySealer,
    state: &State,
) -> Result<Option<ObservedObject>, String> {
    let [certificate, private_key, roots, crls, headers, users] = [
        "tls.crt",
        "tls.key",
        "ca.crt",
        CRL_KEY,
        HEADERS_KEY,
        USERS_KEY,
    ]
    .map(|field| {
        let value = secret.data.as_ref().and_then(|data| data.get(field));
        value.map(|bytes| bytes.0.as_slice())
    });
    for certificates in certificate.into_iter().chain(roots) {
        pem::stored::warn_if_malformed(key, certificates);
    }
    let (mut spec, private_key) = SecretSpec::read(certificate, private_key, roots);
    if let Some(crls) = crls.filter(|it| !it.is_empty()) {
        spec.read_revocation_lists(crls);
    }
    let private_key = private_key.or_else(|| spec.read_headers(headers?));
    if let Some(private_key) = private_key.or_else(|| spec.read_users(users?)) {
        let sealed = sealer.seal(state, &key.name, &mut spec, &private_key);
        sealed.map_err(|error| error.to_string())?;
    }
    let mut metadata = bare_metadata(key);
    let labels = secret.metadata.labels.iter().flatten();
    let consent = labels.filter(|(name, _)| *name == CLIENT_CERTIFICATE_OPTION);
    metadata.labels = consent
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    Ok(
        translate::source(&secret.metadata).map(|source| ObservedObject {
            key: key.clone(),
            json: Object { metadata, spec }.to_json(),
            source,
            manager: String::new(),
        }),
    )
}

fn translate_config_map(key: &ObjectKey, config_map: &core::ConfigMap) -> Option<ObservedObject> {
    let roots = config_map.data.as_ref().and_then(|data| data.get("ca.crt"));
    let roots = roots.map_or("", String::as_str).as_bytes();
    pem::stored::warn_if_malformed(key, roots);
    let spec = ConfigMapSpec::read(roots);
    let metadata = bare_metadata(key);
    Some(ObservedObject {
        key: key.clone(),
        json: Object { metadata, spec }.to_json(),
        source: translate::source(&config_map.metadata)?,
        manager: String::new(),
    })
}

/// Returns only the name. kubectl copies a Secret's data into an annotation.
fn bare_metadata(key: &ObjectKey) -> Metadata {
    Metadata {
        name: key.name.name.clone(),
        namespace: key.name.namespace.clone(),
        ..Metadata::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::stub;
    use crate::sync::resource_index::ResourceIndex;
    use controller_core::identity::Keyring;
    use controller_core::security::peer_ca::Kek;
    use controller_model::testing::TestLog;

    fn gateway(secret: &str) -> ObservedItem {
        let references = json!([{"name": secret}, {"name": "ungranted", "namespace": "bank"}]);
        let tls = json!({"certificateRefs": references});
        let listener = json!({"name": "https", "port": 443, "protocol": "HTTPS", "tls": tls});
        let object = json!({
            "metadata": {"name": "edge", "namespace": "shop", "uid": "u", "resourceVersion": "5"},
            "spec": {"gatewayClassName": "maille", "listeners": [listener]},
        });
        let object = serde_json::from_value(object).unwrap();
        ResourceIndex::default().put(Kind::Gateway, object).unwrap()
    }

    #[tokio::test]
    async fn secrets_change_in_the_same_batch_as_their_gateway() {
        let client = stub::client(|path, _| {
            assert!(
                path.starts_with("/api/v1/namespaces/shop/secrets/"),
                "{path}"
            );
            let metadata = json!({"uid": path, "resourceVersion": "3"});
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata});
            (StatusCode::OK, secret)
        });
        let sealer = KeySealer::new(Keyring::new(Kek::new([7; 32])));
        let mut sync = CertificateSync::new(&client, sealer);
        let (mut log, mut pending) = (TestLog::new(), PendingChanges::default());
        log.run(Command::Observe(Observe {
            namespaces: vec!["bank".to_owned(), "shop".to_owned()],
            ..Observe::default()
        }));
        for secret in ["old", "new"] {
            pending.upsert(gateway(secret));
            let batch = pending.next_batch(1, &log.state);
            assert!(sync.refresh(&log.state, &batch, &mut pending).await);
            let batch = pending.next_batch(1, &log.state);
            pending.mark_committed(&batch);
            log.run(Command::Observe(batch));
            let stored = log.state.mesh().secrets().keys();
            assert!(stored.eq([&Name::new("shop", secret)]), "{secret}");
        }
    }
}
