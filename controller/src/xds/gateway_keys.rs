//! The `GatewayKeys` service, from which a Gateway's proxies fetch its private keys. It
//! authenticates as xDS does, and decrypts a key only for the duration of a response.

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
use crate::identity::KeySealer;
use crate::model::gateway::{Certificate, resolve};
use crate::model::{Mesh, Name, State};
use crate::rate_limit::RateLimiter;
use crate::telemetry::Metrics;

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
            if keys.contains_key(&secret.key_id) {
                continue;
            }
            match self.sealer.unseal(state, name, secret) {
                Ok(key) => {
                    // The owner zeroes the key when the response is dropped.
                    keys.insert(secret.key_id.clone(), Bytes::from_owner(key));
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
        info!(%node, gateway, count = keys.len(), "sent private keys to a gateway");
        Ok(Response::new(FetchKeysResponse { keys }))
    }
}

/// Returns the requested certificates that the Gateway serves. Those of a staged change count only
/// for a client that the rollout includes. Fails unless the client has the Gateway's identity.
pub(super) fn requested_certificates(
    mesh: &Mesh,
    client: &ClientIdentity,
    request: &FetchKeysRequest,
) -> Result<Vec<Certificate>, Status> {
    let namespace = client.workload.namespace.as_str();
    let gateway = Name::new(namespace, request.gateway.as_str());
    if !client.serves_gateway(mesh, &gateway) {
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
        if let Some(resolved) = resolve(mesh, &gateway) {
            let used = resolved.certificates();
            let wanted = used.filter(|it| requested.contains(it.spec().key_id.as_str()));
            found.extend(wanted.cloned());
        }
    }
    Ok(found)
}
