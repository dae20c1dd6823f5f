//! The `KeyRefresh` service, on which native proxies report tokens with an unknown key ID. It
//! authenticates as xDS does.

use std::collections::BTreeSet;
use std::sync::Arc;

use tonic::{Request, Response, Status, async_trait};
use xds_api::maille::v1::key_refresh_server::{KeyRefresh, KeyRefreshServer};
use xds_api::maille::v1::{RefreshKeysRequest, RefreshKeysResponse};

use super::scope::ClientIdentity;
use super::server::auth::{authorize, client_certificate};
use super::translate::served_gateway;
use controller_core::jwks::KeyRefresher;
use controller_model::{Kind, Mesh, ObjectKey, Rollout};

/// Fits a node and the issuers of several policies.
const MAX_REQUEST_BYTES: usize = 32 * 1024;

/// The implementation of `maille.v1.KeyRefresh`.
#[derive(Debug)]
pub struct KeyRefreshService {
    refresher: Arc<KeyRefresher>,
}

impl KeyRefreshService {
    /// Builds the tonic service. Each request needs a `tls::Caller` extension.
    pub fn server(refresher: Arc<KeyRefresher>) -> KeyRefreshServer<Self> {
        KeyRefreshServer::new(Self { refresher }).max_decoding_message_size(MAX_REQUEST_BYTES)
    }
}

#[async_trait]
impl KeyRefresh for KeyRefreshService {
    async fn refresh_keys(
        &self,
        request: Request<RefreshKeysRequest>,
    ) -> Result<Response<RefreshKeysResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let (leaf, state) = (client_certificate(&extensions)?, self.refresher.state());
        let mesh = state.mesh();
        let (_, client) = authorize(mesh, leaf, request.node.as_ref())?;
        let mut sources = Vec::new();
        for namespace in policy_namespaces(mesh, &client) {
            sources.extend(mesh.key_sources_of(namespace, &request.issuers));
        }
        let is_leader = self.refresher.request(&sources);
        Ok(Response::new(RefreshKeysResponse { is_leader }))
    }
}

/// Returns the namespaces whose JWT policies a client may enforce: its own, and for a gateway those
/// with a policy for one of its routes.
fn policy_namespaces<'a>(mesh: &'a Mesh, client: &'a ClientIdentity) -> BTreeSet<&'a str> {
    let namespace = client.workload.namespace.as_str();
    let mut namespaces = BTreeSet::from([namespace]);
    for mesh in std::iter::once(mesh).chain(mesh.rollout().map(Rollout::mesh)) {
        let Some(gateway) = served_gateway(mesh, namespace, &client.identity) else {
            continue;
        };
        for name in mesh.jwt_policies().keys() {
            let policy = ObjectKey::new(Kind::JwtPolicy, name.clone());
            if mesh.gateways_targeted_by(&policy).contains(gateway) {
                namespaces.insert(name.namespace.as_str());
            }
        }
    }
    namespaces
}
