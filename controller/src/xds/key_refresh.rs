//! The `KeyRefresh` service, on which native proxies report tokens with an unknown key ID. It
//! authenticates as xDS does.

use std::sync::Arc;

use tonic::{Request, Response, Status, async_trait};
use xds_api::maille::v1::key_refresh_server::{KeyRefresh, KeyRefreshServer};
use xds_api::maille::v1::{RefreshKeysRequest, RefreshKeysResponse};

use super::server::auth::{authorize, client_certificate};
use crate::jwks::KeyRefresher;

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
        let sources = mesh.key_sources_of(&client.workload.namespace, &request.issuers);
        let is_leader = self.refresher.request(&sources);
        Ok(Response::new(RefreshKeysResponse { is_leader }))
    }
}
