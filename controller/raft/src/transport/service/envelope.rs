//! Peer request validation: checks the recipient and authenticates the sender.

use xds_api::maille::v1 as proto;

use crate::core::RaftNode;
use crate::transport::wire;
use controller_core::security::peer_ca::PeerIdentity;
use controller_core::security::tls::Caller;

/// Validates an envelope. An address may have been reassigned, and a wiped directory is a different
/// voter from the one that it replaces.
pub(super) fn validate(
    envelope: &proto::Envelope,
    core: &RaftNode,
    caller: Option<&Caller>,
) -> Result<(), String> {
    let local = &core.network.local;
    if envelope.format != wire::FORMAT {
        return Err(format!(
            "peer protocol format {} is not supported; upgrade this controller",
            envelope.format
        ));
    }
    if envelope.cluster_id != local.cluster {
        return Err(format!(
            "this controller is in cluster {}, not {}",
            local.cluster, envelope.cluster_id
        ));
    }
    if envelope.to_node != core.node {
        return Err(format!(
            "this controller is node {}, not {}",
            core.node, envelope.to_node
        ));
    }
    if !envelope.to_directory.is_empty() && envelope.to_directory != core.directory {
        return Err(format!(
            "this controller's directory ID is {}, not {}",
            core.directory, envelope.to_directory
        ));
    }
    let claimed = &envelope.from_directory;
    let recorded = core.peer(envelope.from_node).map(|peer| peer.directory);
    if recorded.is_some_and(|recorded| recorded != *claimed) {
        return Err(format!(
            "the directory ID of node {} is not {claimed}",
            envelope.from_node
        ));
    }
    let authenticated = caller
        .and_then(|caller| caller.leaf.as_deref())
        .and_then(PeerIdentity::from_certificate);
    match authenticated {
        Some(authenticated) if authenticated.directory == *claimed => Ok(()),
        Some(authenticated) => Err(format!(
            "the peer certificate is for directory {}, but the request claims {claimed}",
            authenticated.directory
        )),
        None => Err("the request has no controller certificate".into()),
    }
}
