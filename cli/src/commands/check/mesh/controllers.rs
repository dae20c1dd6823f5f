//! Checks of what each controller reports about itself. Pure.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::printer::pluralize;
use xds_api::maille::v1::MemoryStatus;

use super::survey::{ControllerHealth, Survey};
use crate::commands::check::{CheckId, Finding};

/// Certificates and leases need clocks that agree.
const MAX_SKEW_MILLIS: i64 = 2_000;
/// A disk gets a warning below this multiple of its reserve, while there is still time to act.
const LOW_DISK_FACTOR: u64 = 2;
/// The running leaders that may be replaced in ten minutes. One network fault can cost two.
const MAX_LEADERSHIP_LOSSES: u64 = 2;

const REJOIN: &str = "a host's controller that was removed, or has lost or outdated files, needs the output of `maille token create --controller` in its joinTokenFile, no bootstrapExpect, and a restart";

pub(super) fn reachable(survey: &Survey) -> Finding {
    Finding::new(
        CheckId::ControllersRespond,
        survey.errors.is_empty(),
        format!("{0} of {0} reachable", survey.controllers.len()),
        format!(
            "{}; start these controllers; on hosts, remove any that are gone from the endpoints file; {REJOIN}",
            survey.errors.join("; ")
        ),
    )
}

/// Runs the checks. `gap` names the controllers that the survey does not cover.
pub(super) fn findings(survey: &Survey, gap: Option<&str>) -> Vec<Finding> {
    let controllers = &survey.controllers;
    vec![
        one_leader(survey),
        leader_stable(controllers).unknown_if(gap),
        one_cluster(controllers).unknown_if(gap.filter(|_| !survey.errors.is_empty())),
        same_mesh(controllers).unknown_if(gap),
        clocks(controllers).unknown_if(gap),
        keys_unsealed(controllers).unknown_if(gap),
        secrets_current(controllers).unknown_if(gap),
        disk_space(controllers).unknown_if(gap),
        memory(controllers).unknown_if(gap),
    ]
}

/// A controller remembers its leader after the quorum is lost, so the name alone proves nothing.
fn one_leader(survey: &Survey) -> Finding {
    let controllers = survey.controllers.iter();
    let leaders: BTreeSet<&str> = controllers
        .map(|controller| controller.status.leader.as_str())
        .collect();
    let isolated = names(&survey.controllers, |controller| {
        !controller.health.has_quorum
    });
    let problem = if !isolated.is_empty() {
        format!(
            "{} cannot reach a leader with a quorum",
            isolated.join(", ")
        )
    } else {
        let names = leaders.iter();
        let names = names.map(|name| if name.is_empty() { "no leader" } else { *name });
        let names = names.collect::<Vec<_>>().join(", ");
        format!("no single leader: the controllers report {names}")
    };
    Finding::new(
        CheckId::OneLeader,
        isolated.is_empty() && leaders.len() == 1 && !leaders.contains(""),
        format!("{} is the leader", leaders.first().unwrap_or(&"")),
        format!(
            "{problem}; a quorum of voters must be running and able to reach each other on the \
             peer port; {REJOIN}; if a majority have permanently lost their data, see \
             docs/guides/disaster-recovery.md"
        ),
    )
}

fn leader_stable(controllers: &[ControllerHealth]) -> Finding {
    let losses = controllers
        .iter()
        .map(|it| u64::from(it.health.leadership_losses));
    let losses: u64 = losses.sum();
    let losers = names(controllers, |it| it.health.leadership_losses > 0).join(", ");
    Finding::new(
        CheckId::LeaderStable,
        losses <= MAX_LEADERSHIP_LOSSES,
        "no frequent elections".to_owned(),
        format!(
            "{losses} elections in ten minutes replaced a leader that was still running \
             ({losers}), and writes wait during each; give the controllers more CPU, a faster disk \
             or a better network, or raise their setting `raftMultiplier`, for example to 5"
        ),
    )
    .or_warning()
}

fn one_cluster(controllers: &[ControllerHealth]) -> Finding {
    let statuses = controllers.iter().map(|controller| &controller.status);
    let clusters: BTreeSet<_> = statuses
        .map(|status| (status.trust_domain.as_str(), &status.cluster_id))
        .collect();
    let domain = clusters.first().map_or("", |(domain, _)| domain);
    Finding::new(
        CheckId::OneCluster,
        clusters.len() == 1,
        format!("trust domain {domain}"),
        "the endpoints belong to different clusters; correct the endpoints file".to_owned(),
    )
}

/// Compares hashes that were taken at the same index: the current one of a small mesh, and the
/// periodic digest of any mesh.
fn same_mesh(controllers: &[ControllerHealth]) -> Finding {
    let index_of = |controller: &ControllerHealth| {
        controller
            .status
            .state
            .as_ref()
            .map_or(0, |state| state.index)
    };
    let mut hashes = BTreeMap::<(&str, u64), Vec<&str>>::new();
    for controller in controllers {
        if !controller.status.mesh_hash.is_empty() {
            let group = hashes
                .entry(("mesh index", index_of(controller)))
                .or_default();
            group.push(&controller.status.mesh_hash);
        }
        if let Some(digest) = &controller.health.digest {
            let group = hashes.entry(("log index", digest.log_index)).or_default();
            group.push(&digest.sha256);
        }
    }
    let differs = |hashes: &[&str]| hashes.windows(2).any(|pair| pair[0] != pair[1]);
    if let Some(((kind, index), _)) = hashes.iter().rfind(|(_, hashes)| differs(hashes)) {
        let detail = format!(
            "the controllers have different state at {kind} {index}; save a snapshot from each and \
             report this as a bug"
        );
        return Finding::failed(CheckId::SameMesh, detail);
    }
    let common = hashes
        .iter()
        .rfind(|(_, hashes)| hashes.len() == controllers.len());
    let good = match (common, controllers) {
        (_, [only]) => format!("mesh index {}", index_of(only)),
        (Some(((kind, index), _)), _) => format!("identical at {kind} {index}"),
        (None, _) => {
            let reason = "the controllers have no hash of a common index yet; try again later";
            return Finding::unknown(CheckId::SameMesh, reason);
        }
    };
    Finding::new(CheckId::SameMesh, true, good, String::new())
}

fn clocks(controllers: &[ControllerHealth]) -> Finding {
    let offenders = controllers.iter().filter_map(|controller| {
        let skew = controller
            .skew_millis
            .filter(|skew| skew.abs() > MAX_SKEW_MILLIS)?;
        Some(format!("{} ({:+} s)", controller.name, skew / 1_000))
    });
    let clocks = pluralize(controllers.len(), "controller clock", "controller clocks");
    let gap = missing(
        controllers,
        |controller| controller.skew_millis.is_none(),
        "reported no time",
    );
    Finding::from_offenders(
        CheckId::ControllerClocks,
        &offenders.collect::<Vec<_>>(),
        &format!("{clocks} in sync with this machine"),
        "the clock differs from this machine's; certificates require synchronized clocks, so \
         enable time synchronization (NTP)",
    )
    .or_warning()
    .unknown_if(gap.as_deref())
}

/// A controller also cannot sign until a quorum has recorded its issuing certificate. That says
/// nothing about its key.
fn keys_unsealed(controllers: &[ControllerHealth]) -> Finding {
    let offenders = controllers
        .iter()
        .filter(|controller| controller.status.sealed);
    let offenders = offenders.filter_map(|controller| match controller.health.key_error.as_str() {
        "" if !controller.health.has_quorum => None,
        "" => Some(format!(
            "{} has no issuing certificate; check its log",
            controller.name
        )),
        error => Some(format!(
            "{} cannot decrypt the root key ({error}); configure this cluster's key-encryption key \
             there",
            controller.name
        )),
    });
    let offenders: Vec<String> = offenders.collect();
    let waiting = "cannot get an issuing certificate without a quorum";
    let gap = missing(controllers, |controller| controller.status.sealed, waiting);
    Finding::new(
        CheckId::KeysUnsealed,
        offenders.is_empty(),
        "every controller can decrypt the root key".to_owned(),
        offenders.join("; "),
    )
    .unknown_if(gap.as_deref())
}

fn secrets_current(controllers: &[ControllerHealth]) -> Finding {
    let problems = controllers.iter().map(|it| &it.health.secrets_problem);
    let problems: BTreeSet<_> = problems.filter(|it| !it.is_empty()).collect();
    let describe = |problem: &&String| {
        let affected = names(controllers, |it| it.health.secrets_problem == **problem);
        format!("{}: {problem}", affected.join(", "))
    };
    Finding::new(
        CheckId::SecretsCurrent,
        problems.is_empty(),
        "every controller has stored the current secrets".to_owned(),
        problems.iter().map(describe).collect::<Vec<_>>().join("; "),
    )
}

fn disk_space(controllers: &[ControllerHealth]) -> Finding {
    let below = |factor: u64| -> Vec<String> {
        let low = controllers.iter().filter_map(|controller| {
            let disk = controller.health.disk?;
            let (free, needed) = (disk.free_bytes >> 20, disk.reserved_bytes >> 20);
            let is_low = disk.free_bytes < disk.reserved_bytes.saturating_mul(factor);
            is_low.then(|| format!("{} ({free} MiB free, {needed} MiB needed)", controller.name))
        });
        low.collect()
    };
    let report = |low: &[String], problem: &str| {
        let remedy = format!("{problem}; free up space or enlarge the volume");
        let good = "every controller has free disk space";
        Finding::from_offenders(CheckId::DiskSpace, low, good, &remedy)
    };
    let full = below(1);
    if !full.is_empty() {
        return report(
            &full,
            "the disk is full, so it rejects writes as the leader, except for certificates and revocations",
        );
    }
    let gap = missing(
        controllers,
        |controller| controller.health.disk.is_none(),
        "reported no disk space",
    );
    let finding = report(&below(LOW_DISK_FACTOR), "the disk is nearly full");
    finding.or_warning().unknown_if(gap.as_deref())
}

fn memory(controllers: &[ControllerHealth]) -> Finding {
    let matching = |applies: fn(&MemoryStatus) -> bool| -> Vec<String> {
        let found = controllers.iter().filter_map(|controller| {
            let memory = controller.health.memory.filter(applies)?;
            let (used, limit) = (memory.used_bytes >> 20, memory.limit_bytes >> 20);
            Some(format!("{} ({used} of {limit} MiB)", controller.name))
        });
        found.collect()
    };
    let report = |offenders: &[String], problem: &str| {
        let remedy = format!(
            "memory ran short, so it {problem}; raise the chart's `resources.limits.memory` or \
             systemd's `MemoryMax`, or add controllers"
        );
        let good = "no controller is near its memory limit";
        Finding::from_offenders(CheckId::ControllerMemory, offenders, good, &remedy)
    };
    let full = matching(|it| it.limits_streams);
    if !full.is_empty() {
        return report(
            &full,
            "rejects proxies, which may get no new policies or endpoints",
        );
    }
    let gap = missing(
        controllers,
        |it| it.health.memory.is_none(),
        "reported no memory use",
    );
    let problem = "keeps no statistics, and serves no taps";
    let finding = report(&matching(|it| it.drops_statistics), problem);
    finding.or_warning().unknown_if(gap.as_deref())
}

fn names(
    controllers: &[ControllerHealth],
    matches: impl Fn(&ControllerHealth) -> bool,
) -> Vec<&str> {
    let matching = controllers.iter().filter(|controller| matches(controller));
    matching
        .map(|controller| controller.name.as_str())
        .collect()
}

/// Names the controllers that lack the data for a check, if any do.
fn missing(
    controllers: &[ControllerHealth],
    lacks: impl Fn(&ControllerHealth) -> bool,
    reason: &str,
) -> Option<String> {
    let names = names(controllers, lacks);
    (!names.is_empty()).then(|| format!("{} {reason}", names.join(", ")))
}

#[cfg(test)]
mod tests;
