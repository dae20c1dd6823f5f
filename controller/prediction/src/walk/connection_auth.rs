//! Envoy's rejection of connection-based authentication (NTLM, Negotiate).

use proxy_rules::failure::Failure;
use proxy_rules::snapshot::Protocol;
use xds_api::maille::v1 as api;

use super::Walk;
use super::trace::Branch;
use crate::cause::Cause;
use controller_model::Mesh;
use controller_xds::{LOGIN_HEADERS, is_login, rejects_logins};

impl Walk<'_, '_> {
    /// Ends a branch whose request logs in its connection, which an Envoy on its way would share
    /// with other clients. Returns whether it did.
    pub(super) fn end_shared_login(
        &mut self,
        branch: &Branch,
        mesh: &Mesh,
        protocol: Protocol,
    ) -> bool {
        let Some(head) = branch.request() else {
            return false;
        };
        let mut values = LOGIN_HEADERS
            .iter()
            .flat_map(|name| head.headers.get_all(*name));
        let protocol = match protocol {
            Protocol::Detect => api::Protocol::Detect,
            Protocol::Http1 => api::Protocol::Http1,
            Protocol::Http2 => api::Protocol::Http2,
            Protocol::Grpc => api::Protocol::Grpc,
            Protocol::Tcp => api::Protocol::Tcp,
            Protocol::Tls => api::Protocol::Tls,
            Protocol::Http => api::Protocol::Http,
        };
        let is_rejected = rejects_logins(mesh, protocol)
            && values.any(|value| value.to_str().is_ok_and(is_login));
        if is_rejected {
            let text = "Envoy rejects NTLM and Negotiate, because it shares its connections; use \
                Maille's sidecar, or declare the port as `tcp`";
            self.trace
                .fail(branch, Failure::Denied, &Cause::default(), text);
        }
        is_rejected
    }
}
