//! Compares a peered mesh's copy of this mesh's trust with the original. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use xds_api::maille::v1::trust_gap::Kind;
use xds_api::maille::v1::{ReceivedTrustResponse, Revoked, TrustGap};

use super::dial::{DialErrors, one_line};
use super::importer::is_workload_of;
use super::receipt::{ProxyAcks, received_roots};
use controller_model::Mesh;
use controller_model::peering::PeeredMesh;
use controller_xds::revoked_peers;

/// The proxies that a message names.
const MAX_LISTED: usize = 5;

fn gap(kind: Kind, is_unsafe: bool, message: String) -> TrustGap {
    TrustGap {
        kind: kind.into(),
        is_unsafe,
        message,
    }
}

/// Returns the gap of a mesh that has not reported what it has received.
pub(super) fn without_receipt(peered: PeeredMesh<'_>, errors: &DialErrors) -> TrustGap {
    let message = format!(
        "does not respond, so it may lack revocations ({errors}); restore the link, or run `maille peering remove {}` if that mesh is gone",
        peered.name
    );
    gap(Kind::Unreachable, true, message)
}

/// Returns what a peered mesh lacks, according to its receipt.
pub(super) fn in_receipt(
    mesh: &Mesh,
    peered: PeeredMesh<'_>,
    receipt: &ReceivedTrustResponse,
) -> Vec<TrustGap> {
    let mut gaps = Vec::new();
    let mut revoked = revoked_peers(mesh);
    // The other mesh discards the rest.
    let is_exported = |identity: &String| is_workload_of(identity, mesh.trust_domain());
    revoked.identities.retain(is_exported);
    let remedy = if receipt.is_connected {
        "run `maille check` there"
    } else {
        let problem = match receipt.link_problem.as_str() {
            "" => "it has never connected".to_owned(),
            problem => one_line(problem),
        };
        let message = format!(
            "cannot reach this mesh, so it receives no revocations or roots ({problem}); make this mesh's gateways or controllers reachable from there"
        );
        gaps.push(gap(Kind::LinkDown, true, message));
        "this ends when its link is up"
    };
    let missing = count_missing(&revoked, &receipt.revoked.clone().unwrap_or_default());
    if missing > 0 {
        let message = format!("has not received {missing} of this mesh's revocations; {remedy}");
        gaps.push(gap(Kind::MissingRevocations, true, message));
    }
    let is_current = |der: &Bytes| mesh.roots().iter().any(|root| root.certificate == *der);
    if !receipt.roots.iter().all(is_current) {
        let message = format!("still trusts a root that this mesh has removed; {remedy}");
        gaps.push(gap(Kind::RemovedRoot, true, message));
    }
    let (lagging, offline) = (receipt.lagging_proxies, receipt.offline_proxies);
    let has_revocations = revoked != Revoked::default();
    let is_unconfirmed = mesh.lagging_peerings().iter().any(|it| it == peered.name);
    let delays_rotation = mesh.roots().len() > 1 && is_unconfirmed;
    if lagging > 0 {
        let message = format!(
            "has proxies that are not up to date, and may lack this mesh's roots or revocations ({lagging} of {}); run `maille proxies` there",
            receipt.proxies
        );
        gaps.push(gap(Kind::LaggingProxies, has_revocations, message));
    }
    // Not unsafe, because every host that has recently been stopped is among them.
    if offline > 0 && (has_revocations || delays_rotation) {
        let message = format!(
            "has offline proxies with a valid certificate ({offline}), which get revocations and roots only when they reconnect"
        );
        gaps.push(gap(Kind::OfflineProxies, false, message));
    }
    if delays_rotation {
        let message = format!("has not confirmed the roots of this mesh's rotation; {remedy}");
        gaps.push(gap(Kind::UnconfirmedRoot, false, message));
    }
    gaps
}

/// Returns the gap of this mesh's proxies, if a peered mesh's root rotation waits for them.
pub(super) fn of_local_proxies(
    peered: PeeredMesh<'_>,
    acks: &ProxyAcks,
    is_visible: impl Fn(&str) -> bool,
) -> Option<TrustGap> {
    let link = peered.link?;
    let mut roots = received_roots(link).into_iter();
    let is_waiting = roots.any(|root| !link.acked_roots.contains(&root));
    let count = acks.lagging.len() + acks.offline.len();
    (is_waiting && count > 0).then(|| {
        let nodes = acks.lagging.iter().chain(&acks.offline);
        let visible = nodes.filter(|node| is_visible(node)).take(MAX_LISTED);
        let mut names: Vec<String> = visible.cloned().collect();
        let unnamed = count - names.len();
        names.extend((unnamed > 0).then(|| format!("{unnamed} more")));
        let message = format!(
            "waits for this mesh's proxies to trust its new root ({}); reconnect them, or revoke the certificates of those that will not return",
            names.join(", ")
        );
        gap(Kind::LocalProxies, false, message)
    })
}

fn count_missing(sent: &Revoked, received: &Revoked) -> usize {
    fn difference<T: Ord>(sent: &[T], received: &[T]) -> usize {
        let received: BTreeSet<&T> = received.iter().collect();
        sent.iter().filter(|it| !received.contains(it)).count()
    }
    difference(&sent.identities, &received.identities)
        + difference(&sent.certificates, &received.certificates)
}
