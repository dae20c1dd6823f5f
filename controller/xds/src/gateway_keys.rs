//! The `GatewayKeys` service, from which proxies fetch the private keys of their Gateway, those of
//! the client certificates for their external services, the headers for the trace collector, and
//! htpasswd files. It authenticates as xDS does, and decrypts a key only for the duration of a
//! response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;
use tonic::{Request, Response, Status, async_trait};
use tracing::{info, warn};
use xds_api::gateway::service_account;
use xds_api::maille::v1::gateway_keys_server::{GatewayKeys, GatewayKeysServer};
use xds_api::maille::v1::{FetchKeysRequest, FetchKeysResponse};

use super::scope::ClientIdentity;
use super::server::auth::{authorize, client_certificate};
use super::translate::served_gateway;
use controller_core::identity::KeySealer;
use controller_core::util::rate_limit::RateLimiter;
use controller_core::util::telemetry::Metrics;
use controller_model::gateway::{Certificate, resolve};
use controller_model::policies::egress::{ExternalTarget, service_name};
use controller_model::{Kind, Mesh, Name, ObjectKey, State};

/// Fits a node and the IDs of 15,000 keys.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// A proxy sends one request for each change of its certificates, and retries with a backoff.
const REQUEST_BURST: u32 = 64;
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// The implementation of `maille.v1.GatewayKeys`.
#[derive(Debug)]
pub struct GatewayKeyService {
    states: watch::Receiver<Arc<State>>,
    sealer: KeySealer,
    requests: RateLimiter,
}

impl GatewayKeyService {
    /// Builds the tonic service. Each request needs a `tls::Caller` extension.
    pub fn server(
        states: watch::Receiver<Arc<State>>,
        sealer: KeySealer,
        metrics: &Metrics,
    ) -> GatewayKeysServer<Self> {
        let requests = RateLimiter::new("keys", REQUEST_BURST);
        requests.register_metrics(metrics);
        let service = Self {
            states,
            sealer,
            requests,
        };
        GatewayKeysServer::new(service).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    /// Decrypts the keys, by ID. One that cannot be decrypted is omitted, so that the rest work.
    fn unseal(&self, state: &State, certificates: &[Certificate]) -> BTreeMap<String, Bytes> {
        let mut keys = BTreeMap::new();
        for certificate in certificates {
            let (name, secret) = (&certificate.name, certificate.spec());
            let id = fetch_id(certificate);
            if keys.contains_key(&id) {
                continue;
            }
            match self.sealer.unseal(state, name, secret) {
                Ok(key) => {
                    // The owner zeroes the key when the response is dropped.
                    keys.insert(id, Bytes::from_owner(key));
                }
                Err(error) => warn!(secret = %name, %error, "cannot decrypt a gateway's key"),
            }
        }
        keys
    }
}

#[async_trait]
impl GatewayKeys for GatewayKeyService {
    async fn fetch_keys(
        &self,
        request: Request<FetchKeysRequest>,
    ) -> Result<Response<FetchKeysResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let state = self.states.borrow().clone();
        let leaf = client_certificate(&extensions)?;
        let (_, client) = authorize(state.mesh(), leaf, request.node.as_ref())?;
        self.requests
            .try_acquire(&leaf.holder(), REQUEST_INTERVAL, Instant::now())?;
        let certificates = requested_certificates(state.mesh(), &client, &request)?;
        let keys = self.unseal(&state, &certificates);
        let (node, gateway) = (&client.workload, request.gateway.as_str());
        info!(%node, gateway, count = keys.len(), "sent private keys to a proxy");
        Ok(Response::new(FetchKeysResponse { keys }))
    }
}

/// Returns the requested certificates that the client uses. Those of a staged change count only for
/// a client that the rollout includes. Fails for a Gateway whose identity the client lacks.
pub(super) fn requested_certificates(
    mesh: &Mesh,
    client: &ClientIdentity,
    request: &FetchKeysRequest,
) -> Result<Vec<Certificate>, Status> {
    let namespace = client.workload.namespace.as_str();
    let gateway = Name::new(namespace, request.gateway.as_str());
    if !request.gateway.is_empty() && !client.serves_gateway(mesh, &gateway) {
        return Err(Status::permission_denied(format!(
            "{} may not fetch the keys of this Gateway; its proxies need the service account {}",
            client.identity,
            service_account(&gateway.name)
        )));
    }
    let requested: BTreeSet<&str> = request.key_ids.iter().map(String::as_str).collect();
    let rollout = mesh.rollout().filter(|it| it.includes(&client.workload));
    let mut found = Vec::new();
    for mesh in std::iter::once(mesh).chain(rollout.map(|it| it.mesh())) {
        if request.gateway.is_empty() {
            found.extend(client_certificates(mesh, client));
            found.extend(trace_headers(mesh));
            found.extend(htpasswd_files(mesh, client));
        } else if let Some(resolved) = resolve(mesh, &gateway) {
            found.extend(resolved.certificates().cloned());
        }
    }
    found.retain(|it| requested.contains(fetch_id(it).as_str()));
    Ok(found)
}

/// Returns the ID under which proxies ask for the sealed part of a Secret.
fn fetch_id(secret: &Certificate) -> String {
    let spec = secret.spec();
    let id = spec.headers_id().or_else(|| spec.users_id());
    id.unwrap_or_else(|| spec.key_id.clone())
}

/// Returns the Secrets of the `BasicAuthPolicy`s that the client's Gateway enforces. One with a
/// private key is never returned.
fn htpasswd_files(mesh: &Mesh, client: &ClientIdentity) -> Vec<Certificate> {
    let Some(gateway) = served_gateway(mesh, &client.workload.namespace, &client.identity) else {
        return Vec::new();
    };
    let policies = mesh.basic_auth_policies().iter();
    let files = policies.filter_map(|(policy, entry)| {
        let key = ObjectKey::new(Kind::BasicAuthPolicy, policy.clone());
        let name = mesh.users_secret(policy, &entry.object.spec).ok()?;
        let secret = mesh.secrets().get(&name)?.clone();
        secret.object.spec.users_id()?;
        let is_enforced = mesh.gateways_targeted_by(&key).contains(gateway);
        is_enforced.then_some(Certificate { name, secret })
    });
    files.collect()
}

/// Returns the Secret with the headers of span exports. One with a private key is never returned.
fn trace_headers(mesh: &Mesh) -> Option<Certificate> {
    let name = mesh.trace_headers_secret()?;
    let secret = mesh.secrets().get(&name)?.clone();
    secret.object.spec.headers_id()?;
    Some(Certificate { name, secret })
}

/// Returns the client certificates of the external services to which a client connects itself:
/// those of its namespace, and those that its Gateway routes to or serves.
fn client_certificates(mesh: &Mesh, client: &ClientIdentity) -> Vec<Certificate> {
    let namespace = &client.workload.namespace;
    let mut targets = mesh.external_targets(namespace);
    let served = served_gateway(mesh, namespace, &client.identity);
    if let Some(gateway) = served {
        let resolved = resolve(mesh, gateway);
        for (name, entry) in mesh.external_services() {
            let (service, spec) = (service_name(name), &entry.object.spec);
            let is_attached = |route| {
                let resolved = resolved.as_ref();
                resolved.is_some_and(|it| !it.listeners_for(mesh, route).is_empty())
            };
            // A route in another namespace may lack the grant for its backend.
            let mut routes = mesh.gateway_routes_to(&service);
            if routes.any(|route| route.name.namespace == name.namespace && is_attached(route)) {
                targets.extend(
                    spec.ports
                        .iter()
                        .map(|port| ExternalTarget { name, spec, port }),
                );
            }
        }
    }
    // Only an egress gateway gets the keys of the services that name it.
    targets.retain(|target| target.gateway().is_none());
    if let Some(gateway) = served {
        targets.extend(mesh.egress_targets(gateway).into_iter().filter(|target| {
            let admitted = mesh.egress_admission(gateway, target.name);
            admitted.is_ok_and(|namespaces| !namespaces.is_empty())
        }));
    }
    let policies = targets.into_iter().filter_map(|it| mesh.tls_policy(it));
    policies
        .filter_map(|policy| mesh.client_certificate(policy).ok()?)
        .collect()
}
