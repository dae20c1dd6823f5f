//! Checks for what an accident leaves behind: refused proxies, deleted files, lost issuance
//! records and a wrong cluster time. Pure.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use xds_api::generated::maille::v1::RefusedProxy;
use xds_api::generated::maille::v1::refused_proxy::Reason;
use xds_api::node::oldest_served_release;
use xds_api::spiffe::SpiffeId;

use super::survey::Survey;
use crate::commands::check::finding::list_names;
use crate::commands::check::{CheckId, Finding};

/// Controllers whose clocks differ by less agree on the time.
const MAX_TIME_AHEAD_SECONDS: u64 = 300;
const GUIDE: &str = "see docs/guides/disaster-recovery.md";
const RECOVER: &str = "save a snapshot, note the leader, stop all controllers, run `maille-controller recover --config /etc/maille/controller.yaml --yes` there as the user maille, start it, and join any others again (the guide has the steps for Kubernetes)";
const REJOIN: &str =
    "write the output of its command to each host's joinTokenFile, and restart its proxy";

/// Runs the checks. `gap` names the controllers that the survey does not cover.
pub(super) fn findings(
    survey: &Survey,
    namespace: Option<&str>,
    gap: Option<&str>,
) -> [Finding; 3] {
    [
        proxies_admitted(survey, namespace),
        data_intact(survey),
        cluster_time(survey),
    ]
    .map(|finding| finding.unknown_if(gap))
}

fn proxies_admitted(survey: &Survey, namespace: Option<&str>) -> Finding {
    let mut by_reason = BTreeMap::<Reason, BTreeSet<String>>::new();
    for proxy in survey
        .controllers
        .iter()
        .flat_map(|controller| &controller.health.refused_proxies)
    {
        if namespace.is_none() || proxy.node.split('/').next() == namespace {
            by_reason
                .entry(proxy.reason())
                .or_default()
                .insert(describe(proxy));
        }
    }
    let guide = if by_reason.keys().eq([&Reason::Outdated]) {
        "see docs/guides/upgrade.md"
    } else {
        GUIDE
    };
    let problems = by_reason.into_iter().map(|(reason, proxies)| {
        format!(
            "{}: {}",
            list_names(&Vec::from_iter(proxies)),
            remedy(reason)
        )
    });
    let problems = Vec::from_iter(problems);
    Finding::new(
        CheckId::ProxiesAdmitted,
        problems.is_empty(),
        "no proxy is being refused".to_owned(),
        format!("{}; {guide}", problems.join(". ")),
    )
}

fn describe(proxy: &RefusedProxy) -> String {
    let identity = proxy.spiffe_id.parse::<SpiffeId>().ok();
    let account = identity
        .as_ref()
        .and_then(|id| id.namespace().zip(id.service_account()));
    match (proxy.reason(), account) {
        (Reason::Ahead | Reason::Outdated, _) => proxy.node.clone(),
        (Reason::Expired | Reason::OtherMesh, Some((namespace, account))) => format!(
            "{} (`maille token create -n {namespace} -s {account}`)",
            proxy.node
        ),
        _ => format!("{} ({})", proxy.node, proxy.detail),
    }
}

fn remedy(reason: Reason) -> String {
    match reason {
        Reason::Expired => format!(
            "the certificate has expired, and is too old to renew or has been replaced; {REJOIN}"
        ),
        Reason::OtherMesh => format!(
            "the certificate is from another mesh with this root CA, so the controllers may have lost their state; put their disks back, or restore a backup. To start again instead, apply the policies, {REJOIN}"
        ),
        Reason::Ahead => format!(
            "the proxy claims a configuration that the controllers never had, and gets no changes. If this is the only refused proxy, restart it with an empty dataDir and, on a host, a new token. Only if the controllers' disks are an older copy and the current ones are lost, {RECOVER}"
        ),
        Reason::Outdated => format!(
            "the proxy is older than {}, so it gets no changes, and fails when its certificate expires; upgrade it, restart its pod, or roll the controllers back",
            oldest_served_release()
        ),
        Reason::Unregistered => "the host cannot register, so it gets no traffic".to_owned(),
        Reason::Other => "the proxy gets no configuration".to_owned(),
    }
}

fn data_intact(survey: &Survey) -> Finding {
    let damaged = survey
        .controllers
        .iter()
        .filter(|controller| !controller.health.missing_files.is_empty());
    let damaged = damaged.map(|controller| {
        format!(
            "{} ({})",
            controller.name,
            list_names(&controller.health.missing_files)
        )
    });
    let damaged = Vec::from_iter(damaged);
    if damaged.is_empty()
        && let Some(finding) = missing_records(survey)
    {
        return finding;
    }
    Finding::from_offenders(
        CheckId::DataIntact,
        &damaged,
        "every controller has all its files",
        &format!(
            "these files have been deleted or truncated, so a restart would lose the controller's data; run `maille snapshot save mesh.snapshot` now, and then replace the data of one controller at a time, or restore that snapshot; {GUIDE}"
        ),
    )
}

/// Lost records do not affect traffic, so they are only a warning.
fn missing_records(survey: &Survey) -> Option<Finding> {
    let gaps = survey.controllers.iter().filter_map(|controller| {
        let gap = controller.health.missing_records?;
        Some((&controller.name, gap))
    });
    let (name, gap) = gaps.max_by_key(|(_, gap)| (gap.is_lost, gap.last))?;
    let records = match gap.first {
        1 => format!("the issuance records up to {}", gap.last),
        first => format!("the issuance records {first} to {}", gap.last),
    };
    let finding = Finding::new(
        CheckId::DataIntact,
        !gap.is_lost,
        format!("{name} is fetching {records} from the other controllers"),
        format!(
            "{records} are lost: no controller has them, so keep the backups from before the loss; see docs/reference/backups.md"
        ),
    );
    Some(finding.or_warning())
}

fn cluster_time(survey: &Survey) -> Finding {
    // The check `clocks` reports a single controller whose clock is behind. A removed controller
    // may still respond, with the time of its last entry.
    let ahead = survey
        .controllers
        .iter()
        .filter(|controller| controller.health.has_quorum == survey.has_quorum())
        .map(|controller| controller.health.cluster_time_ahead_seconds)
        .min()
        .unwrap_or_default();
    Finding::new(
        CheckId::ClusterTime,
        ahead <= MAX_TIME_AHEAD_SECONDS,
        "the cluster time agrees with the controllers' clocks".to_owned(),
        format!(
            "the cluster time is {:#} ahead of the controllers' clocks, so tokens and revocations expire early. If the clocks are right now, wait that long, or {RECOVER}. Then repeat any temporary revocation; {GUIDE}",
            SignedDuration::from_secs(ahead.cast_signed())
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::super::survey::ControllerHealth;
    use super::*;

    fn fails(controllers: &[(bool, u64)]) -> bool {
        let controllers = controllers.iter().map(|&(has_quorum, ahead)| {
            let mut controller = ControllerHealth::default();
            controller.health.has_quorum = has_quorum;
            controller.health.cluster_time_ahead_seconds = ahead;
            controller
        });
        let survey = Survey {
            controllers: controllers.collect(),
            errors: Vec::new(),
        };
        cluster_time(&survey).is_failed()
    }

    #[test]
    fn only_the_quorum_decides_whether_the_cluster_time_is_ahead() {
        assert!(fails(&[(true, 3_600), (true, 3_600), (false, 0)]));
        assert!(fails(&[(false, 3_600)]));
        assert!(!fails(&[(true, 3_600), (true, 0), (true, 0)]));
    }
}
