//! The checks that every mesh has. They query only the controllers.

mod accidents;
mod backups;
mod controllers;
mod enforcement;
mod host_rules;
mod members;
mod outages;
mod peers;
mod proxies;
mod replicas;
mod roots;
mod survey;

use std::time::Duration;

use cli_core::cluster::{Cluster, Credentials, RENEWAL};
use cli_core::util::retry::{poll_until, try_poll_until};
use jiff::Timestamp;
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use super::finding::add_unknown;
use super::{CheckId, Finding, POLL_INTERVAL, Scope};
use crate::commands::operate::finalize::{UpgradePhase, UpgradeView};
use survey::Survey;

/// A new member writes its record and its issuing certificate within a second or two.
const MEMBER_INFO_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout of a call without a quorum, when a controller responds at once or not at all.
pub(super) const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the checks. `namespace` limits those of users' objects and proxies. A new cluster gets up
/// to `wait` for its bootstrap.
pub(super) async fn findings(
    cluster: &Cluster,
    namespace: Option<&str>,
    wait: Duration,
) -> Vec<Finding> {
    if !wait.is_zero() {
        await_bootstrap(&cluster.with_timeout_at_most(wait)).await;
    }
    let survey = settled_survey(cluster).await;
    let mut checks = vec![controllers::reachable(&survey)];
    checks.extend(cluster.credentials().map(administrator));
    let Some(first) = survey.controllers.first() else {
        add_unknown(&mut checks, Scope::Mesh, "no controller responded");
        return checks;
    };
    let leaderless = cluster.with_timeout_at_most(LEADERLESS_TIMEOUT);
    let cluster = if survey.has_quorum() {
        cluster
    } else {
        &leaderless
    };
    let (authority, members, enforcement, outages) = tokio::join!(
        cluster.authority(),
        described_members(cluster),
        enforcement::findings(cluster, namespace),
        outages::query(cluster, namespace),
    );
    let gap = match members {
        Ok(response) => {
            checks.extend(members::findings(&response, &survey));
            survey.gap(&response.members)
        }
        Err(status) => {
            checks.extend(members::CHECKS.map(|id| Finding::from_status(id, &status)));
            Some("the member list is unavailable".to_owned())
        }
    };
    checks.extend(controllers::findings(&survey, gap.as_deref()));
    checks.extend(accidents::findings(&survey, namespace, gap.as_deref()));
    let now = Timestamp::now().as_second();
    let [roots, renewal] = match &authority {
        Ok(response) => [
            roots::validity(response, now),
            roots::renewal(response, cluster, gap.as_deref()).await,
        ],
        Err(status) => {
            [CheckId::RootsValid, CheckId::RootsRenew].map(|id| Finding::from_status(id, status))
        }
    };
    let [gateways, services] = outages::findings(&outages);
    let [enforced, restricted, working, holding, finalization] = enforcement;
    let replicated = [
        rollout(&first.status),
        backups::finding(&survey, now),
        upgrade(&survey),
        finalization,
        roots,
        renewal,
        gateways,
        services,
        enforced,
        restricted,
        working,
        holding,
    ];
    checks.extend(replicated.map(|finding| finding.unknown_if(survey.staleness())));
    checks.push(match survey.staleness() {
        Some(reason) => Finding::unknown(CheckId::PeersCurrent, reason),
        None => peers::finding(cluster).await,
    });
    let failing_services = outages.unwrap_or_default().services;
    checks.push(replicas::finding(cluster, namespace, &failing_services).await);
    checks.extend(proxies::findings(cluster, namespace, authority.ok().as_ref(), now).await);
    checks
}

/// Waits until a new cluster can issue certificates, so that no check sees it half formed.
async fn await_bootstrap(cluster: &Cluster) {
    let probe = async || cluster.authority().await;
    let can_issue = |authority: &api::AuthorityResponse| !authority.issuers.is_empty();
    // The checks report a failure.
    let _ = try_poll_until(cluster.timeout(), POLL_INTERVAL, probe, can_issue).await;
}

/// Collects the survey. A controller that has just joined gets a moment to obtain its issuing
/// certificate.
async fn settled_survey(cluster: &Cluster) -> Survey {
    let probe = async || Survey::collect(cluster).await;
    let is_settled = |survey: &Survey| {
        let mut sealed = survey.controllers.iter().filter(|one| one.status.sealed);
        sealed.all(|one| !one.health.has_quorum || !one.health.key_error.is_empty())
    };
    poll_until(MEMBER_INFO_TIMEOUT, POLL_INTERVAL, probe, is_settled).await
}

/// Lists the members. One that has just joined gets a moment to write its name and version.
async fn described_members(cluster: &Cluster) -> Result<api::MembersResponse, Status> {
    let probe = async || cluster.members().await;
    let is_described =
        |all: &api::MembersResponse| all.members.iter().all(|one| !one.name.is_empty());
    let timeout = MEMBER_INFO_TIMEOUT.min(cluster.timeout());
    try_poll_until(timeout, POLL_INTERVAL, probe, is_described).await
}

/// Checks the user's own certificate, which is not renewed automatically.
fn administrator(credentials: &Credentials) -> Finding {
    let expires_at = credentials.expires_at();
    Finding::new(
        CheckId::AdministratorValid,
        !credentials.expires_soon(Timestamp::now()),
        format!("your admin certificate is valid until {expires_at}"),
        format!("your admin certificate expires on {expires_at}; {RENEWAL}"),
    )
    .or_warning()
}

/// An open rollout blocks other writes to its objects, and may have been forgotten.
fn rollout(status: &api::StatusResponse) -> Finding {
    let open = status.rollout.iter().map(|rollout| {
        let (id, author, share) = (rollout.id, &rollout.author, rollout.share);
        format!("rollout {id} by {author} is at {share}%")
    });
    Finding::from_offenders(
        CheckId::Rollout,
        &open.collect::<Vec<_>>(),
        "none in progress",
        "use `maille rollout` to show, finish or abort it",
    )
    .or_warning()
}

/// An unfinished upgrade is a warning, unless the operator holds the level.
fn upgrade(survey: &Survey) -> Finding {
    const ID: CheckId = CheckId::UpgradeFinalized;
    let mut controllers = survey.controllers.iter();
    if let Some(refusing) = controllers.find(|one| !one.health.level_error.is_empty()) {
        let detail = format!(
            "{} serves no proxies: {}",
            refusing.name, refusing.health.level_error
        );
        return Finding::new(ID, false, String::new(), detail);
    }
    // A cluster that has never had a leader has no feature level either.
    if let Some(reason) = survey.staleness() {
        return Finding::unknown(ID, reason);
    }
    let Some(view) = UpgradeView::new(survey.controllers.iter().map(|one| &one.status)) else {
        return Finding::unknown(ID, "no controller reported the state of the upgrade");
    };
    let is_settled = matches!(view.phase, UpgradePhase::Finalized | UpgradePhase::Held);
    let detail = view.describe();
    Finding::new(ID, is_settled, detail.clone(), detail).or_warning()
}
