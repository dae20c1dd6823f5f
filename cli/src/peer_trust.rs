//! How far this mesh's roots and revocations have reached in the peered meshes.

use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::{eprint, pluralize};
use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1::trust_gap::Kind;
use xds_api::maille::v1::{PeerTrustRequest, PeerTrustResponse, TrustGap};

/// Each poll makes every peered mesh list its proxies.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Has a controller query all peered meshes.
pub(crate) async fn fetch(cluster: &Cluster) -> Result<PeerTrustResponse, Status> {
    // A request must return well within `--timeout`.
    let limit = cluster.timeout() / 2;
    let request = PeerTrustRequest {
        limit_millis: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
    };
    let call = async |mut client: Client| client.peer_trust(request).await;
    Ok(cluster.call(call).await?.into_inner())
}

/// Keeps the earlier status of each mesh whose new one only hides a gap, because a lagging proxy
/// has lost its registration.
pub(crate) fn carry_over(earlier: &PeerTrustResponse, response: &mut PeerTrustResponse) {
    for peer in &mut response.peers {
        let mut peers = earlier.peers.iter();
        let Some(before) = peers.find(|it| it.trust_domain == peer.trust_domain) else {
            continue;
        };
        let was_lagging = before
            .gaps
            .iter()
            .any(|gap| gap.kind() == Kind::LaggingProxies);
        if was_lagging && peer.offline_proxies > before.offline_proxies {
            peer.clone_from(before);
        }
    }
}

/// Returns a sentence for each selected gap.
pub(crate) fn describe(
    response: &PeerTrustResponse,
    is_selected: impl Fn(&TrustGap) -> bool,
) -> Vec<String> {
    let mut texts = Vec::new();
    for peer in &response.peers {
        let (domain, gaps) = (&peer.trust_domain, peer.gaps.iter());
        let selected = gaps.filter(|gap| is_selected(gap));
        texts.extend(selected.map(|gap| format!("the peered mesh {domain} {}", gap.message)));
    }
    texts
}

/// Waits until the proxies of all peered meshes have this mesh's revocations, and warns about the
/// proxies that cannot confirm them.
pub(crate) async fn await_revocations(cluster: &Cluster, deadline: Instant) -> Outcome {
    let (mut earlier, mut reported) = (PeerTrustResponse::default(), Vec::new());
    loop {
        let context = "cannot wait for any peered meshes";
        let mut response = fetch(cluster).await.rpc_context(context)?;
        carry_over(&earlier, &mut response);
        earlier.clone_from(&response);
        let pending = take_pending(&mut response);
        if pending.is_empty() || Instant::now() >= deadline {
            report(&response);
            return conclude(&pending);
        }
        if pending != reported {
            eprint(&format!("waiting: {}", pending.join("\nwaiting: ")));
            reported = pending;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes the meshes that may lack a revocation, and returns why they may.
fn take_pending(response: &mut PeerTrustResponse) -> Vec<String> {
    let is_pending = |gap: &TrustGap| match gap.kind() {
        // The mesh has confirmed nothing.
        Kind::Unreachable | Kind::TooOld => true,
        Kind::MissingRevocations | Kind::LaggingProxies => gap.is_unsafe,
        _ => false,
    };
    let mut pending = PeerTrustResponse::default();
    let peers = std::mem::take(&mut response.peers).into_iter();
    (pending.peers, response.peers) = peers.partition(|peer| peer.gaps.iter().any(is_pending));
    describe(&pending, |gap| {
        is_pending(gap) || gap.kind() == Kind::LinkDown
    })
}

fn report(response: &PeerTrustResponse) {
    for peer in &response.peers {
        let proxies = pluralize(peer.proxies, "proxy", "proxies");
        let domain = &peer.trust_domain;
        eprint(&format!("acknowledged by {proxies} of {domain}"));
    }
    if response.offline_proxies > 0 {
        eprint(&format!(
            "warning: this mesh has offline proxies with a valid certificate ({}), which get the revocation only when they reconnect",
            response.offline_proxies
        ));
    }
    for text in describe(response, |gap| gap.kind() == Kind::OfflineProxies) {
        eprint(&format!("warning: {text}"));
    }
}

fn conclude(pending: &[String]) -> Outcome {
    if pending.is_empty() {
        return Ok(());
    }
    let reasons = pending.join("\n");
    let message = format!("timed out waiting for the revocation to arrive: {reasons}");
    Err(Failure::failed(message).hint(
        "the revocation is in effect in this mesh; until it arrives, block the identity there with a `Deny` AuthorizationPolicy",
    ))
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::PeerTrustStatus;

    use super::*;

    fn response(kinds: &[Kind]) -> PeerTrustResponse {
        let gap = |kind: &Kind| TrustGap {
            kind: (*kind).into(),
            is_unsafe: *kind != Kind::OfflineProxies,
            message: String::new(),
        };
        let peer = PeerTrustStatus {
            gaps: kinds.iter().map(gap).collect(),
            offline_proxies: kinds.contains(&Kind::OfflineProxies).into(),
            ..PeerTrustStatus::default()
        };
        PeerTrustResponse {
            peers: vec![peer],
            ..PeerTrustResponse::default()
        }
    }

    #[test]
    fn only_a_mesh_that_may_lack_a_revocation_fails() {
        let check = |kinds: &[Kind], expected: usize| {
            let pending = take_pending(&mut response(kinds));
            assert_eq!(pending.len(), expected, "{kinds:?}");
            assert_eq!(conclude(&pending).is_ok(), expected == 0);
        };
        check(&[Kind::Unreachable], 1);
        check(&[Kind::LaggingProxies, Kind::OfflineProxies], 1);
        check(&[Kind::LinkDown, Kind::MissingRevocations], 2);
        check(&[Kind::LinkDown, Kind::UnconfirmedRoot], 0);
        check(&[Kind::TooOld], 1);
    }

    #[test]
    fn an_expired_lease_does_not_end_a_wait() {
        let check = |earlier: Kind, later: &[Kind], is_pending: bool| {
            let mut later = response(later);
            carry_over(&response(&[earlier]), &mut later);
            assert_eq!(take_pending(&mut later).is_empty(), !is_pending);
        };
        check(Kind::LaggingProxies, &[Kind::OfflineProxies], true);
        check(Kind::LaggingProxies, &[], false);
    }
}
