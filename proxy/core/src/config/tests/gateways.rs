//! Tests of the `gateway` section.

use super::{Config, ProxyConfig, WORKLOAD, check};
use std::time::Duration;

fn with(extra: &str) -> String {
    format!("controllers: [c1:4700]\n{WORKLOAD}\n{extra}")
}

#[test]
fn a_gateway_has_its_own_defaults() {
    let config: Config = with("gateway: {name: edge}").parse().unwrap();
    assert!(config.listen.outbound.is_empty() && config.listen.dns.is_empty());
    assert_eq!(config.drain_delay, Duration::from_secs(5));
    assert!(config.data_directory.ends_with("maille-gateway"));
    let account = config.workload.service_account.unwrap();
    assert_eq!(account.as_str(), "edge-maille");
}

#[test]
fn sidecar_settings_and_other_accounts_are_rejected() {
    check(&with("gateway: {}"), &["gateway.name: is missing"]);
    check(
        &with("gateway: {name: edge}\nlisten: {dns: '127.0.0.1:53'}\nredirection: required"),
        &[
            "listen.dns: cannot be combined with gateway; remove it",
            "redirection: cannot be combined with gateway; remove it",
        ],
    );
    check(
        &with("gateway: {name: edge}").replace("web-1", "web-1, serviceAccount: web"),
        &[
            "workload.serviceAccount: must be edge-maille, because only that service account may serve the Gateway edge",
        ],
    );
}

#[test]
fn the_command_must_match_the_file() {
    for (extra, is_gateway) in [
        ("gateway: {name: edge, portOffset: 8000}", true),
        ("", false),
    ] {
        let config: ProxyConfig = with(extra).parse().unwrap();
        assert_eq!(config.clone().into_gateway().is_ok(), is_gateway);
        assert_eq!(config.without_gateway().is_err(), is_gateway);
    }
}
