//! Checks of the proxies that the controllers know.

use xds_api::generated::maille::v1 as api;

use super::{CheckId, Finding};
use crate::cluster::Cluster;
use crate::commands::proxies::merge_streams;
use crate::printer::counted;

/// A proxy that has not acknowledged a change after this long is stuck, not slow.
const BEHIND_LIMIT_SECONDS: u64 = 30;
/// A certificate is renewed at about half its lifetime. Renewal is overdue this close to expiry,
/// or with a quarter of a shorter lifetime left.
const LEAF_WARNING_SECONDS: i64 = 3600;

const CHECKS: [CheckId; 6] = [
    CheckId::ProxiesConnected,
    CheckId::ProxiesCurrent,
    CheckId::ProxiesAccept,
    CheckId::ProxiesRead,
    CheckId::CertificatesValid,
    CheckId::CertificatesRenew,
];

/// Runs the checks. `lifetime` is that of workload certificates in seconds, if it is known.
pub(super) async fn findings(cluster: &Cluster, lifetime: Option<i64>, now: i64) -> Vec<Finding> {
    let answer = cluster
        .call(async |mut client| Ok(client.proxies(api::ProxiesRequest {}).await?.into_inner()))
        .await;
    let mut findings = match answer {
        Ok(answer) => judge(&answer, lifetime.unwrap_or_default(), now),
        Err(status) => return CHECKS.map(|id| Finding::of_status(id, &status)).into(),
    };
    if lifetime.is_none() {
        findings.retain(|finding| finding.id != CheckId::CertificatesRenew);
        let reason = "the certificate lifetime is unknown";
        findings.push(Finding::unknown(CheckId::CertificatesRenew, reason));
    }
    findings
}

fn judge(answer: &api::ProxiesResponse, lifetime: i64, now: i64) -> Vec<Finding> {
    let proxies = merge_streams(answer.proxies.clone());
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
    let silent = answer.silent_controllers.join(", ");
    let gap = format!("{silent} did not report the proxies that are connected there");
    let gap = (!silent.is_empty()).then_some(gap.as_str());
    let findings = [
        Finding::about(
            CheckId::ProxiesConnected,
            &described(&|proxy| proxy.controller.is_empty(), &name),
            &format!(
                "{}; every registered workload is connected",
                counted(proxies.len(), "proxy", "proxies")
            ),
            &unconnected,
        ),
        Finding::about(
            CheckId::ProxiesCurrent,
            &described(
                &|proxy| proxy.behind_seconds > BEHIND_LIMIT_SECONDS && proxy.last_nack.is_empty(),
                &|proxy| format!("{} for {} s", name(proxy), proxy.behind_seconds),
            ),
            "no proxy is lagging",
            "not acknowledging updates; check its process, or restart it",
        ),
        Finding::about(
            CheckId::ProxiesAccept,
            &described(&|proxy| !proxy.last_nack.is_empty(), &|proxy| {
                format!("{} rejected {}", name(proxy), proxy.last_nack)
            }),
            "no proxy rejected an update",
            "the proxy keeps its previous configuration; fix the object named in the error, or revert the change",
        ),
        Finding::about(
            CheckId::ProxiesRead,
            &described(&|proxy| proxy.older_level != 0, &|proxy| {
                format!("{} at feature level {}", name(proxy), proxy.older_level)
            }),
            "all proxies support the current feature level",
            "the proxy is older than the controllers and receives configuration for its own feature level, so newer features have no effect on it; restart the workload with the current sidecar version",
        )
        .or_warning(),
        Finding::about(
            CheckId::CertificatesValid,
            &described(&|proxy| end(proxy) != 0 && end(proxy) <= now, &name),
            "no certificate has expired",
            "the certificate has expired; it is renewed when the proxy reaches a controller within the controllers' `renewExpiredFor` period; after that, give the workload a new join token (`maille token create`)",
        ),
        Finding::about(
            CheckId::CertificatesRenew,
            &described(
                &|proxy| end(proxy) > now && end(proxy) < late,
                &name,
            ),
            "no certificate is about to expire",
            "the certificate expires within the hour and has not been renewed; check the proxy's log",
        ),
    ];
    findings.map(|finding| finding.unless(gap)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;

    fn answer(proxies: Vec<api::Proxy>) -> api::ProxiesResponse {
        api::ProxiesResponse {
            proxies,
            ..Default::default()
        }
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
                let failed: Vec<&Finding> = findings.iter().filter(|one| !one.passed()).collect();
                let [failed] = failed[..] else {
                    panic!("{expected}: {} findings", failed.len());
                };
                assert_eq!(failed.id.name(), expected);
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
            let found = findings
                .iter()
                .find(|one| one.id == CheckId::CertificatesRenew);
            assert_eq!(found.map(|one| one.passed()), Some(passed), "{left} s");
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
        assert!(findings.iter().all(|one| one.passed()));
        let warned: Vec<&Finding> = findings.iter().filter(|one| one.is_warning()).collect();
        let [warned] = warned[..] else {
            panic!("{} warnings", warned.len());
        };
        let who = "shop/old (maille-proxy) at feature level 1: ";
        assert!(warned.detail.starts_with(who), "{}", warned.detail);
    }
}
