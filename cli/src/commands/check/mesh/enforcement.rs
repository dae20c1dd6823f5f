//! The checks for objects that cannot work: on some of the connected proxies, on any, behind a
//! route, or once the upgrade is finalized.

use cli_core::cluster::{Client, Cluster};
use tonic::{Request, Status};
use xds_api::generated::maille::v1 as api;
use xds_api::node::NAMESPACE_HEADER;

use crate::commands::check::finding::list_names;
use crate::commands::check::{CheckId, Finding};
use crate::commands::operate::finalize::describe_changes;

const CHECKS: [CheckId; 5] = [
    CheckId::ProxiesEnforce,
    CheckId::HostPortsRestricted,
    CheckId::ObjectsWork,
    CheckId::PoliciesHold,
    CheckId::Finalization,
];

pub(super) async fn findings(cluster: &Cluster, namespace: Option<&str>) -> [Finding; 5] {
    let call = async |mut client: Client| {
        let mut request = Request::new(api::EnforcementGapsRequest {});
        if let Some(namespace) = namespace {
            let invalid = |_| Status::invalid_argument("--namespace is not a valid name");
            let value = namespace.parse().map_err(invalid)?;
            request.metadata_mut().insert(NAMESPACE_HEADER, value);
        }
        client.enforcement_gaps(request).await
    };
    match cluster.call(call).await.map(tonic::Response::into_inner) {
        Ok(response) => [
            gaps(&response),
            open_hosts(&response.open_hosts.unwrap_or_default().names),
            faults(&response.faults),
            bypasses(&response.bypasses.unwrap_or_default().messages),
            finalization(&response.finalization.unwrap_or_default()),
        ],
        Err(status) => CHECKS.map(|id| Finding::from_status(id, &status)),
    }
}

/// Warns about the changes that the controller reports for a pending feature level, because the
/// finalization cannot be undone.
fn finalization(found: &api::FinalizationChanges) -> Finding {
    const ID: CheckId = CheckId::Finalization;
    let texts = describe_changes(found);
    let good = "the controller reports no change that waits for finalization".to_owned();
    let bad = format!("once the upgrade is finalized: {}", texts.join(". "));
    Finding::new(ID, texts.is_empty(), good, bad).or_warning()
}

/// Only warns, because the controllers cannot see a host's firewall or its cloud's.
fn open_hosts(names: &[String]) -> Finding {
    const ID: CheckId = CheckId::HostPortsRestricted;
    let good =
        "no host that needs the mesh port lets every meshed client past its firewall".to_owned();
    let bad = format!(
        "{}: these hosts need TCP 4743, through which any meshed client reaches ports that a \
         firewall closes; select them with an Allow AuthorizationPolicy, or see why they need it \
         in docs/guides/network-policies.md",
        list_names(names)
    );
    Finding::new(ID, names.is_empty(), good, bad).or_warning()
}

/// Fails if traffic gets past a policy.
fn bypasses(messages: &[String]) -> Finding {
    const ID: CheckId = CheckId::PoliciesHold;
    let good = "every policy has its target, and the backends of routes enforce it".to_owned();
    Finding::new(ID, messages.is_empty(), good, list_names(messages))
}

/// Fails if a policy fails all its requests, and warns about other faults.
fn faults(faults: &[api::ObjectFault]) -> Finding {
    let describe = |fault: &api::ObjectFault| format!("{}: {}", fault.object, fault.message);
    let texts: Vec<String> = faults.iter().map(describe).collect();
    let good = "every accepted object can work".to_owned();
    let finding = Finding::new(
        CheckId::ObjectsWork,
        texts.is_empty(),
        good,
        list_names(&texts),
    );
    if faults.iter().any(|fault| fault.fails_traffic) {
        finding
    } else {
        finding.or_warning()
    }
}

/// Fails if a proxy denies traffic for a policy, and warns if one only ignores a policy.
fn gaps(response: &api::EnforcementGapsResponse) -> Finding {
    let gaps = response.gaps.iter();
    let gaps: Vec<String> = gaps
        .map(|gap| format!("{}: {}", gap.object, gap.message))
        .collect();
    let good = "every connected proxy can enforce its policies".to_owned();
    let finding = Finding::new(
        CheckId::ProxiesEnforce,
        gaps.is_empty(),
        good,
        list_names(&gaps),
    );
    if response.gaps.iter().any(|gap| gap.denies) {
        return finding;
    }
    let unreachable = response.silent_controllers.join(", ");
    let reason = format!("{unreachable} did not report the proxies that are connected there");
    finding
        .or_warning()
        .unknown_if((!unreachable.is_empty()).then_some(&reason))
}
