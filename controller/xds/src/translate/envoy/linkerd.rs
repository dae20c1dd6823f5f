//! Linkerd's identity header, `l5d-client-id`, on Envoy's inbound listener.

use xds_api::other_meshes::linkerd::{CLIENT_ID_HEADER, IDENTITY_INFIX};

use crate::translate::workload::linkerd_domain;
use controller_model::{Mesh, Name};

/// The header names that an application may read as `l5d-client-id`.
pub(super) const CLIENT_ID_PATTERN: &str = "l5d[^a-z0-9]client[^a-z0-9]id";
/// The other spellings to strip on an Envoy that removes headers only by exact name.
const VARIANTS: [&str; 3] = ["l5d-client_id", "l5d_client-id", "l5d_client_id"];

/// What a filter chain does with the header.
#[derive(Debug, Clone, Copy)]
pub(super) enum ClientIdHeader<'a> {
    /// Removes it.
    Strip,
    /// Replaces it with the client's identity in this domain.
    Set(&'a str),
}

impl<'a> ClientIdHeader<'a> {
    pub(super) fn new(mesh: &'a Mesh, workload: &Name, has_mesh_tls: bool) -> Self {
        match linkerd_domain(mesh, workload) {
            Some(domain) if has_mesh_tls => Self::Set(domain),
            _ => Self::Strip,
        }
    }

    /// Returns the names to remove after all filters, on an Envoy that cannot use the pattern.
    pub(super) fn names(self) -> Vec<&'static str> {
        match self {
            Self::Strip => [&VARIANTS[..], &[CLIENT_ID_HEADER]].concat(),
            Self::Set(_) => VARIANTS.to_vec(),
        }
    }

    /// Returns the script that sets the header. The chain accepts only this mesh's trust domain. As
    /// in Linkerd, a service account with a dot has no identity.
    pub(super) fn script(self) -> Option<String> {
        let Self::Set(domain) = self else {
            return None;
        };
        Some(format!(
            r#"function envoy_on_request(request)
  request:headers():remove("{CLIENT_ID_HEADER}")
  local id = request:streamInfo():downstreamSslConnection():uriSanPeerCertificate()[1]
  local namespace, account = id:match("^spiffe://[^/]+/ns/([^/]+)/sa/([^./]+)$")
  if account then
    local name = account .. "." .. namespace .. "{IDENTITY_INFIX}{domain}"
    request:headers():add("{CLIENT_ID_HEADER}", name)
  end
end
"#
        ))
    }
}
