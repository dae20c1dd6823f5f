//! The check that the peered meshes, and their proxies, have this mesh's roots and revocations.

use std::time::Duration;

use cli_core::cluster::Cluster;
use cli_core::printer::pluralize;
use tokio::time::Instant;
use xds_api::maille::v1::PeerTrustResponse;

use crate::commands::check::finding::list_names;
use crate::commands::check::{CheckId, Finding};
use crate::peer_trust::{self, POLL_INTERVAL};

const ID: CheckId = CheckId::PeersCurrent;
/// The time that a recent change gets to arrive, and a peered mesh to elect a leader.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn finding(cluster: &Cluster) -> Finding {
    let (deadline, mut earlier) = (
        Instant::now() + SETTLE_TIMEOUT,
        PeerTrustResponse::default(),
    );
    loop {
        let mut response = match peer_trust::fetch(cluster).await {
            Ok(response) => response,
            Err(status) => return Finding::from_status(ID, &status),
        };
        peer_trust::carry_over(&earlier, &mut response);
        let finding = evaluate(&response);
        if !finding.is_failed() || Instant::now() >= deadline {
            return finding;
        }
        earlier = response;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fails if a peered mesh may admit what this one revokes, and warns about the other gaps.
fn evaluate(response: &PeerTrustResponse) -> Finding {
    let mut texts = peer_trust::describe(response, |gap| gap.is_unsafe);
    let is_safe = texts.is_empty();
    texts.extend(peer_trust::describe(response, |gap| !gap.is_unsafe));
    let good = match response.peers.len() {
        0 => "no peered meshes".to_owned(),
        count => format!(
            "the roots and revocations have reached {}",
            pluralize(count, "peered mesh", "peered meshes")
        ),
    };
    let finding = Finding::new(ID, texts.is_empty(), good, list_names(&texts));
    if is_safe {
        finding.or_warning()
    } else {
        finding
    }
}
