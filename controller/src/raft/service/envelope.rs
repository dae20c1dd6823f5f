//! Whether a call is meant for this controller, and comes from whom it says.

use xds_api::maille::v1 as proto;

use super::super::core::Core;
use super::super::wire;
use crate::peer_ca::PeerIdentity;
use crate::tls::Caller;

/// An address may belong to somebody else by now, and a wiped directory is another voter than the one it replaces.
pub(super) fn check(
    envelope: &proto::Envelope,
    core: &Core,
    caller: Option<&Caller>,
) -> Result<(), String> {
    let sender = &core.network.sender;
    if envelope.format != wire::FORMAT {
        return Err(format!(
            "peer protocol format {} is not supported; upgrade this controller",
            envelope.format
        ));
    }
    if envelope.cluster_id != sender.cluster {
        return Err(format!(
            "this controller is in cluster {}, not {}",
            sender.cluster, envelope.cluster_id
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
    let known = core.peer(envelope.from_node).map(|peer| peer.directory);
    if known.is_some_and(|known| known != *claimed) {
        return Err(format!(
            "the directory ID of node {} is not {claimed}",
            envelope.from_node
        ));
    }
    let proved = caller
        .and_then(|caller| caller.leaf.as_deref())
        .and_then(PeerIdentity::of);
    match proved {
        Some(proved) if proved.directory == *claimed => Ok(()),
        Some(proved) => Err(format!(
            "the peer certificate is for directory {}, but the request claims {claimed}",
            proved.directory
        )),
        None => Err("the request has no controller certificate".into()),
    }
}
