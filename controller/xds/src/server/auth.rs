//! xDS stream authentication: checks the claimed node against the client certificate and
//! revocations.

use tonic::{Extensions, Status};
use xds_api::envoy::config::core::v3::Node;
use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NATIVE_AGENT, NodeInfo, check_proxy_level};
use xds_api::spiffe::SpiffeId;
use xds_api::workload_digest::WorkloadDigest;

use crate::scope::{ClientIdentity, Dialect, InstanceClaim};
use crate::translate::identity;
use controller_capabilities::is_recent_envoy;
use controller_core::security::pki::CertificateInfo;
use controller_core::security::tls::Caller;
use controller_model::{Mesh, Name};

/// Returns the request's client certificate, which must have a SPIFFE ID. Call this before reading
/// the body, because the first request may be megabytes long.
pub(crate) fn client_certificate(extensions: &Extensions) -> Result<&CertificateInfo, Status> {
    let leaf = Caller::leaf_from(extensions).filter(|leaf| leaf.spiffe_id().is_some());
    leaf.ok_or_else(|| {
        Status::unauthenticated(
            "xDS requires a workload certificate; get one from the Identity service with a join token, then connect with it",
        )
    })
}

/// Checks a stream's first node against the client's certificate and the mesh.
pub(crate) fn authorize(
    mesh: &Mesh,
    leaf: &CertificateInfo,
    node: Option<&Node>,
) -> Result<(NodeInfo, ClientIdentity), Status> {
    let spiffe_id = leaf.spiffe_id().unwrap_or_default();
    let denied = |text: String| Err(Status::permission_denied(text));
    let id = spiffe_id.parse::<SpiffeId>().map_err(|failure| {
        let text = format!("invalid identity in the client certificate: {failure}");
        Status::permission_denied(text)
    })?;
    let (Some(namespace), Some(account)) = (id.namespace(), id.service_account()) else {
        return denied(format!("{id} is not a workload identity"));
    };
    let trust_domain = mesh.trust_domain();
    if !mesh.is_local_domain(id.trust_domain()) {
        return denied(format!("{id} is not in the trust domain {trust_domain:?}"));
    }
    let node = node
        .ok_or_else(|| Status::invalid_argument("the first request of the stream has no node"))?;
    let claim =
        NodeInfo::from_node(node).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let dialect = Dialect::from_agent(&claim.agent).ok_or_else(|| {
        Status::unimplemented(format!(
            "unsupported user agent {:?}; supported are {NATIVE_AGENT:?}, {ENVOY_AGENT:?} and names that start with {GRPC_AGENTS:?}",
            claim.agent
        ))
    })?;
    if claim.namespace != namespace || claim.service_account != account {
        return denied(format!(
            "node {} with service account {:?} does not match the identity {id}; a workload must have the namespace and service account of its identity",
            claim.id(),
            claim.service_account
        ));
    }
    let spiffe_id = mesh.stored_identity(spiffe_id);
    let workload = Name::new(claim.namespace.as_str(), claim.workload.as_str());
    if let Some(expected) = identity(mesh, &workload).filter(|expected| *expected != spiffe_id) {
        let mut text = format!("the workload {workload} belongs to {expected}, not to {id}");
        // A sidecar registers only after it has a stream, so it learns the remedy here.
        let spec = mesh.workload(&workload);
        let required = spec.and_then(|it| it.service_account.as_deref());
        if let Some(required) = required.filter(|it| *it != claim.service_account) {
            text = format!(
                "{text}: its Workload requires the service account `{required}`, but the sidecar authenticated as `{account}`; give it a token for `{required}`, or change the Workload"
            );
        }
        return denied(text);
    }

    let max_level = (dialect == Dialect::Native)
        .then(|| check_proxy_level(claim.level))
        .transpose()
        .map_err(|outdated| Status::failed_precondition(outdated.to_string()))?;

    let client = ClientIdentity {
        dialect,
        max_level,
        supports_access_log: dialect != Dialect::Envoy || is_recent_envoy(&claim.agent_version),
        workload,
        identity: spiffe_id.into_owned(),
        certificate: leaf.sha256,
        instance: instance_claim(leaf, node),
    };
    check_not_revoked(mesh, &client)?;
    Ok((claim, client))
}

/// Returns the instance that a client's certificate or node names.
fn instance_claim(leaf: &CertificateInfo, node: &Node) -> InstanceClaim {
    if leaf.unit.is_empty() {
        WorkloadDigest::from_node(node).map_or(InstanceClaim::Any, InstanceClaim::Host)
    } else {
        InstanceClaim::Pod(leaf.unit.clone())
    }
}

/// Fails if the client's certificate or identity has been revoked.
pub(crate) fn check_not_revoked(mesh: &Mesh, client: &ClientIdentity) -> Result<(), Status> {
    match mesh.revocation(&client.certificate, &client.identity) {
        Some(revocation) => Err(Status::permission_denied(revocation.rejection_message())),
        None => Ok(()),
    }
}
