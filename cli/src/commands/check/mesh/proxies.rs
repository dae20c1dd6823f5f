//! Checks of the proxies that the controllers know.

use cli_core::cluster::Cluster;
use cli_core::printer::pluralize;
use xds_api::generated::maille::v1 as api;

use crate::commands::check::{CheckId, Finding};
use crate::commands::proxies::merge_streams;

/// A proxy that has not acknowledged a change after this long is stuck, not slow.
const MAX_LAG_SECONDS: u64 = 30;
/// A certificate is renewed at about half its lifetime. Renewal is overdue this close to expiry,
/// or with a quarter of a shorter lifetime left.
const LEAF_WARNING_SECONDS: i64 = 3600;
/// An Envoy with this many xDS resources takes about 140 MiB, and its default limit in a Guaranteed
/// pod starts at 192 MiB.
const MANY_ENVOY_RESOURCES: u64 = 2_000;

const CHECKS: [CheckId; 8] = [
    CheckId::ProxiesConnected,
    CheckId::ProxiesCurrent,
    CheckId::ProxiesAccept,
    CheckId::ProxyFeatureLevel,
    CheckId::EnvoyScope,
    CheckId::HostRules,
    CheckId::CertificatesValid,
    CheckId::CertificatesRenew,
];

/// Runs the checks. `authority` describes the CA, if it could be read.
pub(super) async fn findings(
    cluster: &Cluster,
    namespace: Option<&str>,
    authority: Option<&api::AuthorityResponse>,
    now: i64,
) -> Vec<Finding> {
    let lifetime = authority.map(|it| i64::from(it.leaf_lifetime_seconds));
    let response = cluster
        .call(async |mut client| {
            Ok(client
                .proxies(api::ProxiesRequest::default())
                .await?
                .into_inner())
        })
        .await;
    let mut response = match response {
        Ok(response) => response,
        Err(status) => return CHECKS.map(|id| Finding::from_status(id, &status)).into(),
    };
    if let Some(namespace) = namespace {
        let prefix = format!("{namespace}/");
        response
            .proxies
            .retain(|proxy| proxy.node.starts_with(&prefix));
    }
    let mut findings = evaluate(&response, lifetime.unwrap_or_default(), now);
    findings.push(super::host_rules::evaluate(&response));
    if lifetime.is_none() {
        findings.retain(|finding| finding.id != CheckId::CertificatesRenew);
        let reason = "the certificate lifetime is unknown";
        findings.push(Finding::unknown(CheckId::CertificatesRenew, reason));
    }
    findings
}

fn evaluate(response: &api::ProxiesResponse, lifetime: i64, now: i64) -> Vec<Finding> {
    let proxies = merge_streams(response.proxies.clone());
    let renew_deadline = now + LEAF_WARNING_SECONDS.min(lifetime / 4);
    let describe_all = |failing: &dyn Fn(&api::Proxy) -> bool,
                        describe: &dyn Fn(&api::Proxy) -> String| {
        let failing = proxies.iter().filter(|proxy| failing(proxy));
        failing.map(describe).collect::<Vec<String>>()
    };
    let name = |proxy: &api::Proxy| format!("{} ({})", proxy.node, proxy.kind);
    let expiry = |proxy: &api::Proxy| proxy.certificate_not_after;
    let unconnected = match response.silent_controllers.join(", ") {
        none if none.is_empty() => {
            "registered but not connected; start it, or check its log for why it cannot reach a controller"
                .to_owned()
        }
        unreachable => format!(
            "registered but not connected to a reachable controller; it may be connected to {unreachable}, which did not respond; fix that first"
        ),
    };
    let unreachable = response.silent_controllers.join(", ");
    let gap = format!("{unreachable} did not report the proxies that are connected there");
    let gap = (!unreachable.is_empty()).then_some(gap.as_str());
    let findings = [
        Finding::from_offenders(
            CheckId::ProxiesConnected,
            &describe_all(&|proxy| proxy.controller.is_empty(), &|proxy| {
                if proxy.is_silent {
                    format!("{} (silent; if it is gone, run `maille delete workload`)", proxy.node)
                } else if proxy.is_node_proxy {
                    format!("{} (node mode; check its node's daemon)", proxy.node)
                } else {
                    name(proxy)
                }
            }),
            &format!(
                "{}; every registered workload is connected",
                pluralize(proxies.len(), "proxy", "proxies")
            ),
            &unconnected,
        ),
        Finding::from_offenders(
            CheckId::ProxiesCurrent,
            &describe_all(
                &|proxy| proxy.behind_seconds > MAX_LAG_SECONDS && proxy.last_nack.is_empty(),
                &|proxy| format!("{} for {} s", name(proxy), proxy.behind_seconds),
            ),
            "no proxy is lagging",
            "not acknowledging updates; check its process, or restart it",
        ),
        Finding::from_offenders(
            CheckId::ProxiesAccept,
            &describe_all(&|proxy| !proxy.last_nack.is_empty(), &|proxy| {
                format!("{} rejected {}", name(proxy), proxy.last_nack)
            }),
            "no proxy rejected an update",
            "the proxy keeps its previous configuration; fix the object named in the error, or revert the change",
        ),
        Finding::from_offenders(
            CheckId::ProxyFeatureLevel,
            &describe_all(&|proxy| proxy.older_level != 0, &|proxy| {
                format!("{} at feature level {}", name(proxy), proxy.older_level)
            }),
            "all proxies support the current feature level",
            "the proxy is older than the controllers and receives configuration for its own feature level, so it lacks newer features (`proxies-enforce` lists the affected policies); restart the workload with the current sidecar version",
        )
        .or_warning(),
        Finding::from_offenders(
            CheckId::EnvoyScope,
            &describe_all(
                &|proxy| proxy.kind == "envoy" && proxy.resources >= MANY_ENVOY_RESOURCES,
                &|proxy| format!("{} has {} resources", proxy.node, proxy.resources),
            ),
            "no Envoy has a large configuration",
            "Envoy's memory grows with each Service that it gets; list those that the workload calls in the annotation config.maille.dev/scope, or in the Workload's `scope`",
        )
        .or_warning(),
        Finding::from_offenders(
            CheckId::CertificatesValid,
            &describe_all(&|proxy| expiry(proxy) != 0 && expiry(proxy) <= now, &name),
            "no certificate has expired",
            "the certificate has expired; it is renewed when the proxy reaches a controller within the controllers' `renewExpiredFor` period; after that, give the workload a new join token (`maille token create`)",
        ),
        Finding::from_offenders(
            CheckId::CertificatesRenew,
            &describe_all(
                &|proxy| expiry(proxy) > now && expiry(proxy) < renew_deadline,
                &name,
            ),
            "no certificate is about to expire",
            "the certificate expires within the hour and has not been renewed; check the proxy's log",
        ),
    ];
    findings.map(|finding| finding.unknown_if(gap)).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;

    fn response(proxies: Vec<api::Proxy>) -> api::ProxiesResponse {
        api::ProxiesResponse {
            proxies,
            ..Default::default()
        }
    }

    #[test]
    fn unhealthy_proxies_are_reported_with_a_remedy() {
        const NOW: i64 = 1_900_000_000;
        let kinds = ["maille-proxy", "envoy", "gRPC C-core"];
        let check = |failing: &dyn Fn(&mut api::Proxy), expected: &str, fragments: &[&str]| {
            let client = |kind: &&str, name: &str| api::Proxy {
                node: format!("shop/{name}"),
                kind: (*kind).to_owned(),
                controller: "c1".to_owned(),
                certificate_not_after: NOW + 80_000,
                ..Default::default()
            };
            for kind in &kinds {
                let mut proxies = [client(kind, "fine"), client(kind, "bad")];
                failing(&mut proxies[1]);
                let findings = evaluate(&response(proxies.into()), DAY, NOW);
                let failed: Vec<&Finding> = findings.iter().filter(|one| !one.passed()).collect();
                let [failed] = failed[..] else {
                    panic!("{expected}: {} findings", failed.len());
                };
                assert_eq!(failed.id.name(), expected);
                let detail = &failed.detail;
                let label = format!("shop/bad ({kind})");
                assert!(
                    detail.contains(&label) && !detail.contains("fine"),
                    "{detail}"
                );
                for word in fragments {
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
        let nack = |one: &mut api::Proxy| {
            one.last_nack = "RDS: no such thing".to_owned();
            one.behind_seconds = 40;
        };
        check(
            &nack,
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
    fn renewal_threshold_scales_with_a_short_certificate_lifetime() {
        let check = |remaining: i64, passed: bool| {
            let client = api::Proxy {
                certificate_not_after: remaining,
                ..Default::default()
            };
            let findings = evaluate(&response(vec![client]), 3600, 0);
            let found = findings
                .iter()
                .find(|one| one.id == CheckId::CertificatesRenew);
            assert_eq!(found.map(|one| one.passed()), Some(passed), "{remaining} s");
        };
        check(1_500, true);
        check(800, false);
    }

    #[test]
    fn disconnected_proxy_remedy_names_an_unreachable_controller() {
        let mut response = response(vec![api::Proxy::default()]);
        response.silent_controllers = vec!["c2".to_owned()];
        let detail = &evaluate(&response, DAY, 0)[0].detail;
        assert!(
            detail.contains("c2, which did not") && !detail.contains("start it"),
            "{detail}"
        );
    }

    #[test]
    fn proxy_at_an_older_feature_level_is_a_warning() {
        let older = api::Proxy {
            node: "shop/old".to_owned(),
            kind: "maille-proxy".to_owned(),
            controller: "c1".to_owned(),
            older_level: 5,
            ..Default::default()
        };
        let findings = evaluate(&response(vec![older]), DAY, 0);
        assert!(findings.iter().all(|one| one.passed()));
        let warned: Vec<&Finding> = findings.iter().filter(|one| one.is_warning()).collect();
        let [warned] = warned[..] else {
            panic!("{} warnings", warned.len());
        };
        let label = "shop/old (maille-proxy) at feature level 5: ";
        assert!(warned.detail.starts_with(label), "{}", warned.detail);
    }

    #[test]
    fn only_an_envoy_with_many_resources_is_advised_a_scope() {
        let is_advised = |kind: &str, resources: u64| {
            let proxy = api::Proxy {
                kind: kind.to_owned(),
                resources,
                ..Default::default()
            };
            let findings = evaluate(&response(vec![proxy]), DAY, 0);
            let mut warnings = findings.iter().filter(|one| one.is_warning());
            warnings.any(|one| one.id == CheckId::EnvoyScope)
        };
        assert!(is_advised("envoy", MANY_ENVOY_RESOURCES));
        assert!(!is_advised("envoy", MANY_ENVOY_RESOURCES - 1));
        assert!(!is_advised("maille-proxy", MANY_ENVOY_RESOURCES));
    }
}
