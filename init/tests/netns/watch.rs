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

on_each_backend!(
    lost_rules_are_restored_with_the_latest_options,
    a_stop_keeps_only_the_inbound_rules,
);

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

fn a_stop_keeps_only_the_inbound_rules(backend: Backend) {
    let Some(mut net) = TestNetwork::new() else {
        return;
    };
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("proxy.yaml");
    std::fs::write(&config, "workload: {ports: [{port: 8080}]}").unwrap();
    net.listen_local(&format!("{PROXY} {APPLICATION}"));
    let options = format!(
        "--mode=host --watched --dns=all --outbound-networks=0.0.0.0/0,::/0 --proxy-config={} {}",
        config.display(),
        backend.option()
    );
    net.install(&options);
    await_rules(&net, &options);
    check(&INTERCEPTED, |target| net.probe_remote(target));

    // Neither a broken file nor a stop opens the port.
    for broken in ["workload: [", "workload: {port: [{port: 8080}]}"] {
        std::fs::write(&config, broken).unwrap();
        net.install(&options);
    }
    net.install("--stop");
    net.start_watcher();
    check(&INTERCEPTED, |target| net.probe_remote(target));
    let rules = net.rules(backend) + &net.routing();
    for outbound in ["4740", "4753", "240.0.0.0"] {
        assert!(!rules.contains(outbound), "{outbound} is in {rules}");
    }

    net.install("--remove");
    net.install("--stop");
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
