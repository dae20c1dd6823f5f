//! Checks of the Raft membership. Pure.

use std::collections::BTreeSet;

use cli_core::printer::pluralize;
use xds_api::generated::maille::v1 as api;
use xds_api::node::LEVEL;

use super::survey::Survey;
use crate::commands::check::{CheckId, Finding};

const CLI_VERSION: &str = env!("CARGO_PKG_VERSION");
/// In log entries. Under load every follower is a few entries behind; at this lag it is not
/// keeping up.
const MAX_LAG: u64 = 1_000;
/// With fewer voters, the first failure loses the quorum.
const RECOMMENDED_VOTERS: usize = 3;

/// The checks that need the member list.
pub(super) const CHECKS: [CheckId; 5] = [
    CheckId::MembersReachable,
    CheckId::MembersCurrent,
    CheckId::OneMayFail,
    CheckId::OneVersion,
    CheckId::SameVersionHere,
];

pub(super) fn findings(response: &api::MembersResponse, survey: &Survey) -> Vec<Finding> {
    let members = &response.members;
    let responder = response.state.as_ref().map(|state| &state.controller);
    let is_responder = |member: &api::Member| Some(&member.name) == responder;
    // Only the leader knows which members are reachable and how far they lag.
    let is_from_leader = members.iter().any(|item| item.leader && is_responder(item));
    let mut findings = if is_from_leader {
        let findings = [reachable(members), current(members)];
        findings
            .map(|item| item.unknown_if(survey.staleness()))
            .into()
    } else {
        let reason = if survey.has_quorum() {
            "only the leader knows this, and it is not among the endpoints that responded"
        } else {
            "there is no leader"
        };
        let ids = [CheckId::MembersReachable, CheckId::MembersCurrent];
        Vec::from(ids.map(|id| Finding::unknown(id, reason)))
    };
    findings.push(one_may_fail(members, is_from_leader, survey));
    findings.extend(versions(members).map(|item| item.unknown_if(survey.staleness())));
    findings
}

fn reachable(members: &[api::Member]) -> Finding {
    let unreachable = members.iter().filter(|member| !member.reachable);
    let unreachable: Vec<&str> = unreachable.map(|member| member.name.as_str()).collect();
    let voters = members.iter().filter(|member| member.voter).count();
    Finding::new(
        CheckId::MembersReachable,
        unreachable.is_empty(),
        format!(
            "{}, {}",
            pluralize(members.len(), "member", "members"),
            pluralize(voters, "voter", "voters")
        ),
        format!(
            "the leader cannot reach {}; start the controller; if it is permanently lost, follow \
             the check `controllers-run` on Kubernetes, and use `maille members remove` on hosts",
            unreachable.join(", ")
        ),
    )
}

fn current(members: &[api::Member]) -> Finding {
    let lagging = members.iter().filter(|member| member.lag > MAX_LAG);
    let lagging = lagging.map(|member| format!("{} ({} entries)", member.name, member.lag));
    let is_any_unreachable = members.iter().any(|member| !member.reachable);
    Finding::from_offenders(
        CheckId::MembersCurrent,
        &lagging.collect::<Vec<_>>(),
        "no member is lagging",
        "lagging behind the leader; a controller that was down or has just joined catches up on \
         its own; otherwise it needs a faster disk, more CPU or a better network",
    )
    .unknown_if(is_any_unreachable.then_some("a member is unreachable"))
}

fn one_may_fail(members: &[api::Member], is_from_leader: bool, survey: &Survey) -> Finding {
    const ID: CheckId = CheckId::OneMayFail;
    if !survey.has_quorum() {
        let detail = "the quorum is already lost: the mesh cannot be changed and no certificates \
                      are issued; start the missing controllers";
        return Finding::failed(ID, detail.to_owned());
    }
    let voters: Vec<&api::Member> = members.iter().filter(|member| member.voter).collect();
    let total = voters.len();
    if total < RECOMMENDED_VOTERS {
        let detail = format!(
            "only {total} of the recommended {RECOMMENDED_VOTERS} voters: if one fails, the mesh \
             cannot be changed and no certificates are issued; run three controllers (`maille \
             upgrade --set replicas=3 | kubectl apply -f -`, or on hosts `maille token create \
             --controller`)"
        );
        return Finding::failed(ID, detail).or_warning();
    }
    let is_up = |voter: &api::Member| {
        let mut surveyed = survey.controllers.iter();
        if is_from_leader {
            voter.reachable
        } else {
            surveyed.any(|item| item.name == voter.name && item.health.has_quorum)
        }
    };
    let up = voters.iter().filter(|voter| is_up(voter)).count();
    let has_spare = up > total / 2 + 1;
    if !has_spare && !is_from_leader {
        return Finding::unknown(ID, "only the leader knows how many voters are up");
    }
    Finding::new(
        ID,
        has_spare,
        format!("{up} of {total} voters are up"),
        format!(
            "only {up} of {total} voters are up: one more failure loses the quorum; start the \
             missing controllers"
        ),
    )
    .or_warning()
}

/// Builds of one version number can support different feature levels, so both are compared.
fn versions(members: &[api::Member]) -> [Finding; 2] {
    // A member that has just joined has not reported its version yet.
    let reported = members.iter().filter(|member| !member.version.is_empty());
    let builds: BTreeSet<_> = reported
        .map(|item| (&*item.version, item.max_level))
        .collect();
    let numbers: BTreeSet<&str> = builds.iter().map(|(version, _)| *version).collect();
    let describe = |(version, level): &(&str, u32)| format!("{version} (feature level {level})");
    let running = builds.iter().map(describe).collect::<Vec<_>>().join(", ");
    let cli_build = describe(&(CLI_VERSION, LEVEL));
    let uniform = Finding::new(
        CheckId::OneVersion,
        builds.len() <= 1,
        running.clone(),
        format!("the controllers run different versions: {running}; finish the upgrade"),
    );
    let uniform = if numbers.len() > 1 {
        uniform
    } else {
        uniform.or_warning()
    };
    let cli_match = Finding::new(
        CheckId::SameVersionHere,
        builds.is_empty() || builds.contains(&(CLI_VERSION, LEVEL)),
        cli_build.clone(),
        format!(
            "this CLI is version {cli_build}, but the controllers run {running}; use a matching CLI"
        ),
    );
    let is_any_unreported = members.iter().any(|member| member.version.is_empty());
    let gap = is_any_unreported.then_some("a member has not reported its version yet");
    [
        uniform.unknown_if(gap),
        cli_match.or_warning().unknown_if(gap),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::check::Verdict;
    use crate::commands::check::mesh::survey::ControllerHealth;

    fn voters(count: usize) -> Vec<api::Member> {
        let voter = api::Member {
            voter: true,
            reachable: true,
            version: CLI_VERSION.to_owned(),
            max_level: LEVEL,
            ..Default::default()
        };
        vec![voter; count]
    }

    #[test]
    fn one_may_fail_only_if_the_voters_that_are_up_have_a_spare() {
        let check = |total: usize, down: usize, has_quorum: bool, expected: Verdict| {
            let mut members = voters(total);
            members[..down]
                .iter_mut()
                .for_each(|item| item.reachable = false);
            let mut survey = Survey::default();
            survey.controllers.push(ControllerHealth::default());
            survey.controllers[0].health.has_quorum = has_quorum;
            let finding = one_may_fail(&members, true, &survey);
            assert_eq!(finding.verdict, expected, "{finding:?}");
        };
        check(3, 0, true, Verdict::Ok);
        check(5, 1, true, Verdict::Ok);
        check(2, 0, true, Verdict::Warning);
        check(3, 1, true, Verdict::Warning);
        check(5, 2, true, Verdict::Warning);
        check(3, 2, false, Verdict::Failed);
    }

    #[test]
    fn a_member_may_lag_by_a_thousand_entries() {
        let mut members = voters(1);
        members[0].lag = MAX_LAG;
        assert_eq!(current(&members).verdict, Verdict::Ok);
        members[0].lag += 1;
        assert_eq!(current(&members).verdict, Verdict::Failed);
    }

    #[test]
    fn different_versions_fail_and_different_levels_warn() {
        let check = |version: &str, level: u32, expected: Verdict| {
            let mut members = voters(2);
            (members[1].version, members[1].max_level) = (version.to_owned(), level);
            assert_eq!(versions(&members)[0].verdict, expected, "{version} {level}");
        };
        check(CLI_VERSION, LEVEL, Verdict::Ok);
        check(CLI_VERSION, LEVEL + 1, Verdict::Warning);
        check("99.0.0", LEVEL, Verdict::Failed);
        check("", 0, Verdict::Unknown);
    }
}
