//! The check for policies that connected proxies cannot enforce.

use xds_api::generated::maille::v1 as api;

use crate::cluster::{Client, Cluster};
use crate::commands::check::finding::list_names;
use crate::commands::check::{CheckId, Finding};

const ID: CheckId = CheckId::ProxiesEnforce;

/// Fails if a proxy denies traffic for a policy, and warns if one only ignores a policy.
pub(super) async fn finding(cluster: &Cluster) -> Finding {
    let call = async |mut client: Client| {
        client
            .enforcement_gaps(api::EnforcementGapsRequest {})
            .await
    };
    let response = match cluster.call(call).await {
        Ok(response) => response.into_inner(),
        Err(status) => return Finding::from_status(ID, &status),
    };
    let gaps = response.gaps.iter();
    let gaps: Vec<String> = gaps
        .map(|gap| format!("{}: {}", gap.object, gap.message))
        .collect();
    let good = "every connected proxy can enforce its policies".to_owned();
    let finding = Finding::new(ID, gaps.is_empty(), good, list_names(&gaps));
    if response.gaps.iter().any(|gap| gap.denies) {
        return finding;
    }
    let unreachable = response.silent_controllers.join(", ");
    let reason = format!("{unreachable} did not report the proxies that are connected there");
    finding
        .or_warning()
        .unknown_if((!unreachable.is_empty()).then_some(&reason))
}
