//! What the controllers know of themselves and of their clients.

use jiff::Timestamp;
use jiff::fmt::rfc2822;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataMap;
use xds_api::generated::maille::v1 as api;

use super::{Finding, LOOK, status};
use crate::cluster::{Cluster, Credentials, RENEWAL};
use crate::printer::counted;

/// This program's version.
const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");
/// A sidecar that is not done with a change after this long is stuck, not slow.
const BEHIND_LIMIT_SECONDS: u64 = 30;
/// Log entries. Under a load of writes every follower is some behind at any moment; one that lacks so many does not keep up.
const LAG_LIMIT: u64 = 1_000;
/// With fewer voters the first that fails takes the quorum along.
const VOTERS: usize = 3;
/// Certificates and leases rest on clocks that agree.
const SKEW_LIMIT_MILLIS: i64 = 2_000;
/// A root that ends within this needs rotating now.
const ROOT_WARNING_SECONDS: i64 = 30 * 24 * 3600;
/// A leaf is renewed at about half its life; one this close to its end was not, or one with a quarter left where all live shorter.
const LEAF_WARNING_SECONDS: i64 = 3600;

pub(super) async fn findings(cluster: &Cluster) -> Vec<Finding> {
    // First, so that the other checks do not see a cluster in the middle of its bootstrap.
    let authority = authority_after_bootstrap(cluster).await;
    let mut checks = controllers(cluster).await;
    checks.extend(members(cluster).await);
    let now = Timestamp::now().as_second();
    checks.push(match &authority {
        Ok(answer) => roots(answer, now),
        Err(status) => unanswered("roots-valid", status),
    });
    let lifetime = authority.map_or(0, |answer| answer.leaf_lifetime_seconds);
    checks.extend(proxies(cluster, lifetime.into(), now).await);
    checks.extend(cluster.credentials().map(administrator));
    checks
}

/// Reads the CA. In a new cluster, waits up to `--timeout` until it can issue certificates.
async fn authority_after_bootstrap(cluster: &Cluster) -> Result<api::AuthorityResponse, Status> {
    let deadline = Instant::now() + cluster.timeout();
    loop {
        let authority = cluster.authority().await?;
        if !authority.issuers.is_empty() || Instant::now() >= deadline {
            return Ok(authority);
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// The certificate of whoever runs this: nobody else renews it.
fn administrator(credentials: &Credentials) -> Finding {
    let end = credentials.end();
    Finding::new(
        "administrator-valid",
        !credentials.ends_soon(Timestamp::now()),
        format!("your admin certificate is valid until {end}"),
        format!("your admin certificate expires on {end}; {RENEWAL}"),
    )
    .or_warning()
}

fn unanswered(name: &'static str, status: &Status) -> Finding {
    Finding::failed(name, format!("query failed: {}", status.message()))
}

async fn controllers(cluster: &Cluster) -> Vec<Finding> {
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    let mut skews = Vec::new();
    let asked = Timestamp::now();
    let all = status::each(cluster).await;
    let answered = Timestamp::now();
    for answer in all {
        match answer {
            Ok(answer) => {
                let date = date(answer.metadata());
                let status = answer.into_inner();
                let name = status.state.as_ref().map(|state| state.controller.clone());
                let skew = date.map(|date| skew(date, asked, answered));
                skews.extend(name.zip(skew));
                answers.push(status);
            }
            Err(status) => silent.push(status.message().to_string()),
        }
    }
    let mut findings = vec![Finding::new(
        "controllers-answer",
        silent.is_empty(),
        format!("{0} of {0} reachable", answers.len()),
        format!(
            "{}; start these controllers, or remove them from the endpoints file",
            silent.join("; ")
        ),
    )];
    let Some(first) = answers.first() else {
        return findings;
    };
    let leaders = answers
        .iter()
        .map(|status| status.leader.as_str())
        .collect::<std::collections::BTreeSet<_>>();
    let reported = leaders
        .iter()
        .map(|name| if name.is_empty() { "no leader" } else { *name })
        .collect::<Vec<&str>>()
        .join(", ");
    findings.push(Finding::new(
        "one-leader",
        leaders.len() == 1 && !first.leader.is_empty(),
        format!("{} is the leader", first.leader),
        format!("no single leader: the controllers report {reported}; a quorum of voters must be running and able to reach each other on the peer port; if a majority have permanently lost their data, see docs/guides/backup-and-restore.md"),
    ));
    let domains = answers
        .iter()
        .map(|status| (&status.cluster_id, &status.trust_domain))
        .collect::<std::collections::BTreeSet<_>>();
    findings.push(Finding::new(
        "one-cluster",
        domains.len() == 1,
        format!("trust domain {}", first.trust_domain),
        "the endpoints belong to different clusters; correct the endpoints file".to_string(),
    ));
    findings.push(agreement(&answers));
    findings.push(clocks(&skews));
    findings.push(rollout(first));
    findings.push(unsealed(&answers));
    findings
}

/// A controller without the root key serves what it has, and issues nothing.
fn unsealed(answers: &[api::StatusResponse]) -> Finding {
    let unable = answers
        .iter()
        .filter(|status| status.sealed)
        .filter_map(|status| Some(status.state.as_ref()?.controller.clone()))
        .collect::<Vec<_>>();
    Finding::new(
        "keys-unsealed",
        unable.is_empty(),
        "every controller can issue certificates".to_string(),
        format!(
            "{} cannot decrypt the root key; configure this cluster's key-encryption key there",
            unable.join(", ")
        ),
    )
}

/// The whole second in which a controller answered, by its own clock.
fn date(metadata: &MetadataMap) -> Option<Timestamp> {
    let date = metadata.get("date")?.to_str().ok()?;
    rfc2822::parse(date).ok().map(|date| date.timestamp())
}

/// By how many milliseconds a clock that said this second is ahead of this machine's, at least. What the answer's way may explain is no difference.
fn skew(date: Timestamp, asked: Timestamp, answered: Timestamp) -> i64 {
    let date = date.as_millisecond();
    let ahead = date - answered.as_millisecond();
    let behind = asked.as_millisecond() - (date + 999);
    ahead.max(0) - behind.max(0)
}

fn clocks(skews: &[(String, i64)]) -> Finding {
    let wrong = skews
        .iter()
        .filter(|(_, skew)| skew.abs() > SKEW_LIMIT_MILLIS);
    let wrong = wrong.map(|(name, skew)| format!("{name} ({:+} s)", skew / 1_000));
    Finding::about(
        "clocks",
        &wrong.collect::<Vec<_>>(),
        &format!("{} in sync with this machine", counted(skews.len(), "controller clock", "controller clocks")),
        "the clock differs from this machine's; certificates require synchronized clocks, so enable time synchronization (NTP)",
    )
    .or_warning()
}

/// A rollout that nobody moves on is one that somebody has forgotten; one that is being moved on is no fault, but whoever looks should know.
fn rollout(status: &api::StatusResponse) -> Finding {
    let detail = match &status.rollout {
        None => "none in progress".to_owned(),
        Some(rollout) => format!(
            "rollout {} by {} is at {}%; use `maille rollout` to show, finish or abort it",
            rollout.id, rollout.author, rollout.share
        ),
    };
    Finding::new("rollout", true, detail, String::new())
}

/// Controllers that stand at the same mesh index must hold the same bytes.
fn agreement(answers: &[api::StatusResponse]) -> Finding {
    let mut by_index = std::collections::BTreeMap::<u64, std::collections::BTreeSet<&str>>::new();
    for status in answers {
        let index = status.state.as_ref().map_or(0, |state| state.index);
        by_index.entry(index).or_default().insert(&status.mesh_hash);
    }
    let split = by_index
        .iter()
        .find(|(_, hashes)| hashes.len() > 1)
        .map(|(index, _)| *index);
    Finding::new(
        "same-mesh",
        split.is_none(),
        format!(
            "mesh index {}",
            by_index.keys().last().copied().unwrap_or_default()
        ),
        format!(
            "the controllers have different state at mesh index {}; save a snapshot from each and report this as a bug",
            split.unwrap_or_default()
        ),
    )
}

async fn members(cluster: &Cluster) -> Vec<Finding> {
    match cluster.members().await {
        Ok(answer) => quorum(&answer.members),
        Err(status) => vec![unanswered("members-reachable", &status)],
    }
}

/// Whether the members can go on agreeing.
fn quorum(members: &[api::Member]) -> Vec<Finding> {
    let lost = members
        .iter()
        .filter(|member| !member.reachable)
        .map(|member| member.name.as_str())
        .collect::<Vec<_>>();
    let voters = members.iter().filter(|member| member.voter).count();
    let late = members
        .iter()
        .filter(|member| member.reachable && member.lag > LAG_LIMIT)
        .map(|member| format!("{} ({} entries)", member.name, member.lag))
        .collect::<Vec<_>>();
    let versions = members
        .iter()
        .map(|member| member.version.as_str())
        // A member that has just joined has not reported its version yet.
        .filter(|version| !version.is_empty())
        .collect::<std::collections::BTreeSet<_>>();
    let running = versions.iter().copied().collect::<Vec<_>>().join(", ");
    vec![
        Finding::new(
            "members-reachable",
            lost.is_empty(),
            format!("{}, {}", counted(members.len(), "member", "members"), counted(voters, "voter", "voters")),
            format!(
                "the leader cannot reach {}; start the controller, or remove it permanently with `maille members remove`",
                lost.join(", ")
            ),
        ),
        Finding::about(
            "members-current",
            &late,
            "no member is lagging",
            "lagging behind the leader; a controller that just joined catches up on its own; otherwise it needs a faster disk, more CPU or a better network",
        ),
        Finding::new(
            "one-may-fail",
            voters >= VOTERS,
            format!("{voters} voters"),
            format!("only {voters} of the recommended {VOTERS} voters: if one fails, the mesh cannot be changed and no certificates are issued; run three controllers (`maille upgrade --set replicas=3 | kubectl apply -f -`, or on hosts `maille token create --controller`)"),
        )
        .or_warning(),
        Finding::new(
            "one-version",
            versions.len() <= 1,
            running.clone(),
            format!("the controllers run different versions ({running}); finish the upgrade"),
        ),
        Finding::new(
            "same-version-here",
            versions.is_empty() || versions.contains(OWN_VERSION),
            OWN_VERSION.to_owned(),
            format!("this CLI is version {OWN_VERSION}, but the controllers run {running}; use a matching CLI"),
        )
        .or_warning(),
    ]
}

/// Whether the mesh has a root for the time to come. One that has been replaced may end.
fn roots(authority: &api::AuthorityResponse, now: i64) -> Finding {
    let soon = now + ROOT_WARNING_SECONDS;
    let in_phase = |phase: api::RootPhase| {
        let roots = authority.roots.iter();
        roots.filter(move |root| root.phase() == phase)
    };
    let ending = in_phase(api::RootPhase::Active)
        .filter(|root| root.not_after < soon)
        .map(|root| root.subject.as_str())
        .collect::<Vec<_>>();
    let is_followed = in_phase(api::RootPhase::Prepared).next().is_some();
    let remedy = match is_followed {
        true => "`maille ca rotation` shows what the rotation is waiting for",
        false => "rotate it with `maille ca rotate`",
    };
    let change = match is_followed || in_phase(api::RootPhase::Retiring).next().is_some() {
        true => "; a rotation is in progress, see `maille ca rotation`",
        false => "",
    };
    Finding::new(
        "roots-valid",
        ending.is_empty() && !authority.roots.is_empty(),
        format!(
            "{}, {} issued{change}",
            counted(authority.roots.len(), "root", "roots"),
            counted(authority.issued, "certificate", "certificates")
        ),
        if authority.roots.is_empty() {
            "the mesh has no root CA yet".to_string()
        } else {
            format!("{} expires within 30 days; {remedy}", ending.join(", "))
        },
    )
}

async fn proxies(cluster: &Cluster, lifetime: i64, now: i64) -> Vec<Finding> {
    let answer = cluster
        .call(async |mut client| Ok(client.proxies(api::ProxiesRequest {}).await?.into_inner()))
        .await;
    match answer {
        Ok(answer) => judge(&answer, lifetime, now),
        Err(status) => vec![unanswered("proxies-current", &status)],
    }
}

/// What is wrong with which client, and what to do. Certificates live for `lifetime` seconds.
fn judge(answer: &api::ProxiesResponse, lifetime: i64, now: i64) -> Vec<Finding> {
    let proxies = &answer.proxies;
    let late = now + LEAF_WARNING_SECONDS.min(lifetime / 4);
    let described = |wrong: &dyn Fn(&api::Proxy) -> bool,
                     describe: &dyn Fn(&api::Proxy) -> String| {
        let wrong = proxies.iter().filter(|proxy| wrong(proxy));
        wrong.map(describe).collect::<Vec<String>>()
    };
    let name = |proxy: &api::Proxy| format!("{} ({})", proxy.node, proxy.kind);
    let end = |proxy: &api::Proxy| proxy.certificate_not_after;
    let unconnected = match answer.silent_controllers.join(", ") {
        none if none.is_empty() => {
            "registered but not connected; start it, or check its log for why it cannot reach a controller"
                .to_owned()
        }
        silent => format!(
            "registered but not connected to a reachable controller; it may be connected to {silent}, which did not respond; fix that first"
        ),
    };
    vec![
        Finding::about(
            "proxies-connected",
            &described(&|proxy| proxy.controller.is_empty(), &name),
            &format!(
                "{}; every registered workload is connected",
                counted(proxies.len(), "proxy", "proxies")
            ),
            &unconnected,
        ),
        Finding::about(
            "proxies-current",
            &described(
                &|proxy| proxy.behind_seconds > BEHIND_LIMIT_SECONDS && proxy.last_nack.is_empty(),
                &|proxy| format!("{} for {} s", name(proxy), proxy.behind_seconds),
            ),
            "no proxy is lagging",
            "not acknowledging updates; check its process, or restart it",
        ),
        Finding::about(
            "proxies-accept",
            &described(&|proxy| !proxy.last_nack.is_empty(), &|proxy| {
                format!("{} rejected {}", name(proxy), proxy.last_nack)
            }),
            "no proxy rejected an update",
            "the proxy keeps its previous configuration; fix the object named in the error, or revert the change",
        ),
        Finding::about(
            "proxies-read",
            &described(&|proxy| proxy.older_level != 0, &|proxy| {
                format!("{} at feature level {}", name(proxy), proxy.older_level)
            }),
            "all proxies support the current feature level",
            "the proxy is older than the controllers and receives configuration for its own feature level, so newer features have no effect on it; restart the workload with the current sidecar version",
        )
        .or_warning(),
        Finding::about(
            "certificates-valid",
            &described(&|proxy| end(proxy) != 0 && end(proxy) <= now, &name),
            "no certificate has expired",
            "the certificate has expired; it is renewed when the proxy reaches a controller within the controllers' `renewExpiredFor` period; after that, give the workload a new join token (`maille token create`)",
        ),
        Finding::about(
            "certificates-renew",
            &described(
                &|proxy| end(proxy) > now && end(proxy) < late,
                &name,
            ),
            "no certificate is about to expire",
            "the certificate expires within the hour and has not been renewed; check the proxy's log",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(index: u64, hash: &str) -> api::StatusResponse {
        api::StatusResponse {
            state: Some(api::ReadState {
                index,
                ..Default::default()
            }),
            mesh_hash: hash.into(),
            ..Default::default()
        }
    }

    const DAY: i64 = 24 * 3600;

    fn answer(proxies: Vec<api::Proxy>) -> api::ProxiesResponse {
        api::ProxiesResponse {
            proxies,
            ..Default::default()
        }
    }

    #[test]
    fn controllers_at_one_index_must_agree() {
        assert!(agreement(&[status(5, "a"), status(5, "a"), status(4, "b")]).passed);
        let split = agreement(&[status(5, "a"), status(5, "b")]);
        assert!(!split.passed);
        assert!(split.detail.contains("mesh index 5"), "{}", split.detail);
    }

    #[test]
    fn a_clock_differs_only_by_what_the_answers_way_cannot_explain() {
        let at = |millis| Timestamp::from_millisecond(millis).expect("a time of this century");
        let check = |date, expected| {
            let found = skew(at(date), at(100_500), at(103_200));
            assert_eq!(found, expected, "it said {date}");
        };
        check(100_000, 0);
        check(103_000, 0);
        check(106_000, 2_800);
        check(97_000, -2_501);
        let finding = clocks(&[("c1".to_owned(), 1_999), ("c2".to_owned(), -2_501)]);
        assert!(
            finding.warning && finding.detail.starts_with("c2 (-2 s): "),
            "{finding:?}"
        );
        assert!(!clocks(&[("c1".to_owned(), 2_000)]).warning);
    }

    #[test]
    fn a_root_that_ends_is_named_until_another_signs() {
        use api::RootPhase::{Active, Prepared, Retiring};
        let check = |phases: [(api::RootPhase, i64); 2], expected: Option<&str>| {
            let root = |(phase, not_after): (api::RootPhase, i64)| api::Certificate {
                phase: phase.into(),
                not_after,
                ..Default::default()
            };
            let authority = api::AuthorityResponse {
                roots: phases.map(root).into(),
                ..Default::default()
            };
            let found = roots(&authority, 0);
            assert_eq!(found.passed, expected.is_none(), "{found:?}");
            assert!(found.detail.contains(expected.unwrap_or("2 roots")));
        };
        let late = 10 * ROOT_WARNING_SECONDS;
        check([(Active, 5), (Active, late)], Some("`maille ca rotate`"));
        check(
            [(Active, 5), (Prepared, late)],
            Some("`maille ca rotation`"),
        );
        check([(Retiring, 5), (Active, late)], None);
    }

    #[test]
    fn who_does_not_keep_up_and_who_is_alone_is_named() {
        let member = |name: &str, lag: u64| api::Member {
            name: name.to_owned(),
            voter: true,
            reachable: true,
            lag,
            ..Default::default()
        };
        let check = |members: &[api::Member], name: &str, expected: (bool, bool), words: &str| {
            let findings = quorum(members);
            let found = findings.iter().find(|one| one.name == name);
            let found = found.expect("it is looked at");
            assert_eq!((found.passed, found.warning), expected, "{found:?}");
            assert!(found.detail.contains(words), "{found:?}");
        };
        let all = [member("c1", 0), member("c2", 1_000), member("c3", 1_001)];
        let mut joining = all.clone();
        joining[0].version = "0.1.0".to_owned();
        check(&joining, "one-version", (true, false), "0.1.0");
        joining[1].version = "0.2.0".to_owned();
        check(&joining, "one-version", (false, false), "0.2.0");
        let slow = "c3 (1001 entries): lagging";
        check(&all, "members-current", (false, false), slow);
        check(
            &all[..2],
            "members-current",
            (true, false),
            "no member is lagging",
        );
        check(&all, "one-may-fail", (true, false), "3 voters");
        check(
            &all[..2],
            "one-may-fail",
            (true, true),
            "2 of the recommended 3",
        );
    }

    #[test]
    fn who_lags_refuses_is_away_or_expired_is_named_with_what_to_do() {
        const NOW: i64 = 1_900_000_000;
        let kinds = ["maille-proxy", "envoy", "gRPC C-core"];
        let check = |wrong: &dyn Fn(&mut api::Proxy), expected: &str, words: &[&str]| {
            let client = |kind: &&str, name: &str| api::Proxy {
                node: format!("shop/{name}"),
                kind: (*kind).to_owned(),
                controller: "c1".to_owned(),
                certificate_not_after: NOW + 80_000,
                ..Default::default()
            };
            for kind in &kinds {
                let mut proxies = [client(kind, "fine"), client(kind, "bad")];
                wrong(&mut proxies[1]);
                let findings = judge(&answer(proxies.into()), DAY, NOW);
                let failed: Vec<&Finding> = findings.iter().filter(|one| !one.passed).collect();
                let [failed] = failed[..] else {
                    panic!("{expected}: {} findings", failed.len());
                };
                assert_eq!(failed.name, expected);
                let detail = &failed.detail;
                let who = format!("shop/bad ({kind})");
                assert!(
                    detail.contains(&who) && !detail.contains("fine"),
                    "{detail}"
                );
                for word in words {
                    assert!(detail.contains(word), "{detail}");
                }
            }
        };
        check(
            &|one| one.controller.clear(),
            "proxies-connected",
            &["start it"],
        );
        check(
            &|one| one.behind_seconds = 31,
            "proxies-current",
            &["for 31 s", "check its process"],
        );
        let refuse = |one: &mut api::Proxy| {
            one.last_nack = "RDS: no such thing".to_owned();
            one.behind_seconds = 40;
        };
        check(
            &refuse,
            "proxies-accept",
            &["RDS: no such thing", "fix the object"],
        );
        check(
            &|one| one.certificate_not_after = NOW,
            "certificates-valid",
            &["new join token"],
        );
        check(
            &|one| one.certificate_not_after = NOW + 60,
            "certificates-renew",
            &["within the hour"],
        );
    }

    #[test]
    fn a_certificate_that_lives_for_an_hour_is_not_late_for_that() {
        let check = |left: i64, passed: bool| {
            let client = api::Proxy {
                certificate_not_after: left,
                ..Default::default()
            };
            let findings = judge(&answer(vec![client]), 3600, 0);
            let found = findings.iter().find(|one| one.name == "certificates-renew");
            assert_eq!(found.map(|one| one.passed), Some(passed), "{left} s");
        };
        check(1_500, true);
        check(800, false);
    }

    #[test]
    fn who_may_be_connected_to_a_controller_that_is_silent_is_not_to_be_started() {
        let mut answer = answer(vec![api::Proxy::default()]);
        answer.silent_controllers = vec!["c2".to_owned()];
        let detail = &judge(&answer, DAY, 0)[0].detail;
        assert!(
            detail.contains("c2, which did not") && !detail.contains("start it"),
            "{detail}"
        );
    }

    #[test]
    fn a_sidecar_of_an_earlier_level_is_named_and_no_failure() {
        let older = api::Proxy {
            node: "shop/old".to_owned(),
            kind: "maille-proxy".to_owned(),
            controller: "c1".to_owned(),
            older_level: 1,
            ..Default::default()
        };
        let findings = judge(&answer(vec![older]), DAY, 0);
        assert!(findings.iter().all(|one| one.passed));
        let warned: Vec<&Finding> = findings.iter().filter(|one| one.warning).collect();
        let [warned] = warned[..] else {
            panic!("{} warnings", warned.len());
        };
        let who = "shop/old (maille-proxy) at feature level 1: ";
        assert!(warned.detail.starts_with(who), "{}", warned.detail);
    }
}
