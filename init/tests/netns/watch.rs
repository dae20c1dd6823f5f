//! Tests of `maille-init watch`.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{
    backend::{Backend, on_each_backend},
    fixture::{TestNetwork, check},
    host::{APPLICATION, HOST, INTERCEPTED, PROXY},
};

on_each_backend!(lost_rules_are_restored_with_the_latest_options);

/// The watcher needs a second or two, unless other tests saturate the CPUs.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the rules match `options`.
fn await_rules(net: &TestNetwork, options: &str) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (code, differences, _) = net.init(&format!("{options} --check"));
        if code == 0 {
            return;
        }
        assert!(Instant::now() < deadline, "{options}: {differences}");
        thread::sleep(POLL_INTERVAL);
    }
}

fn lost_rules_are_restored_with_the_latest_options(backend: Backend) {
    let Some(mut net) = TestNetwork::new() else {
        return;
    };
    net.listen_local(&format!("{PROXY} {APPLICATION}"));
    net.install(&format!("--mode=host --watched {}", backend.option()));
    net.start_watcher();
    // A run by hand replaces the options.
    let options = format!("{HOST} {}", backend.option());
    net.install(&options);
    net.exec(match backend {
        Backend::IptablesNft => "ip6tables-nft -t mangle -F",
        Backend::IptablesLegacy => "iptables-legacy -t mangle -F",
        Backend::Nftables => "nft flush ruleset",
    });
    await_rules(&net, &options);
    check(&INTERCEPTED, |target| net.probe_remote(target));

    // A new watcher has finished a pass when it has started.
    net.install("--remove");
    net.start_watcher();
    assert_eq!(net.backends_in_use(), []);
}

#[test]
fn the_rules_follow_a_late_resolver_and_a_proxy_without_tproxy() {
    let Some(mut net) = TestNetwork::new() else {
        return;
    };
    let directory = tempfile::tempdir().unwrap();
    let resolver = directory.path().join("resolv.conf");
    let options = format!("{HOST} --dns=servers --resolv-conf={}", resolver.display());
    net.install(&format!("{options} --watched"));
    net.start_watcher();
    std::fs::write(resolver, "nameserver 10.27.0.2\n").unwrap();
    await_rules(&net, &format!("{options} --interception=tproxy"));
    net.listen_local(&format!("0.0.0.0:4743 [::]:4743 {APPLICATION}"));
    await_rules(&net, &format!("{options} --interception=redirect"));
    check(&INTERCEPTED, |target| net.probe_remote(target));
}
