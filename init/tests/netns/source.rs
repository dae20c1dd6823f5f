//! `--preserve-source`: the proxy connects to the application from the caller's address.

use super::{
    backend::{Backend, on_each_backend},
    fixture::{APP, PROXY, TestNetwork, check},
};

on_each_backend!(
    replies_return_to_the_proxy,
    the_caller_and_the_proxy_can_use_the_same_port,
    other_traffic_is_unaffected,
);

const APPLICATION: &str = "10.27.0.1:8080 [fd27::1]:8080 127.0.0.1:9005 [::1]:9005";
const HOST: &str = "--mode=host --inbound-ports=8080,8080,9000-9010,65000-65535,65535";

fn setup(backend: Backend, options: &str) -> Option<TestNetwork> {
    let mut net = TestNetwork::new()?;
    net.install(&format!("--preserve-source {options} {}", backend.option()));
    net.listen_local(APPLICATION);
    Some(net)
}

fn replies_return_to_the_proxy(backend: Backend) {
    for options in ["", HOST, &format!("--proxy-gid={PROXY}")] {
        let Some(net) = setup(backend, options) else {
            return;
        };
        check(
            &[
                (
                    "10.27.0.1:8080 10.27.0.2",
                    "at 8080 meant for 10.27.0.1:8080 from 10.27.0.2",
                ),
                (
                    "[fd27::1]:8080 fd27::2",
                    "at 8080 meant for [fd27::1]:8080 from fd27::2",
                ),
                (
                    "127.0.0.1:9005 10.27.0.2",
                    "at 9005 meant for 127.0.0.1:9005 from 10.27.0.2",
                ),
                (
                    "[::1]:9005 fd27::2",
                    "at 9005 meant for [::1]:9005 from fd27::2",
                ),
                // Resets return too.
                ("10.27.0.1:9006 10.27.0.2", "failed: Connection refused"),
                ("[fd27::1]:9006 fd27::2", "failed: Connection refused"),
                ("127.0.0.1:9006 10.27.0.2", "failed: Connection refused"),
                ("[::1]:9006 fd27::2", "failed: Connection refused"),
            ],
            |target| net.probe_local(PROXY, &format!("transparent {target}")),
        );
    }
}

fn the_caller_and_the_proxy_can_use_the_same_port(backend: Backend) {
    let Some(net) = setup(backend, "") else {
        return;
    };
    for (mesh_port, connection) in [
        ("0.0.0.0:4743", "10.27.0.1:8080 10.27.0.2:5555"),
        ("[::]:4743", "[fd27::1]:8080 [fd27::2]:5555"),
    ] {
        let received = net.probe_remote_during(mesh_port, &format!("tcp {connection}"), || {
            let reply = net.probe_local(PROXY, &format!("transparent {connection}"));
            assert!(reply.starts_with("at 8080"), "{connection}: {reply}");
        });
        assert_eq!(received, "late", "{connection}");
    }
}

fn other_traffic_is_unaffected(backend: Backend) {
    let Some(mut net) = setup(backend, "--skip-inbound-ports=8080") else {
        return;
    };
    net.listen_local("127.0.0.1:4740 0.0.0.0:4743");
    net.listen_remote("10.27.0.2:80 [fd27::2]:80");
    check(
        &[
            ("tcp 10.27.0.1:8080", "at 8080"),
            ("tcp [fd27::1]:8080", "at 8080"),
            ("tcp 10.27.0.1:8081", "at 4743 meant for 10.27.0.1:8081"),
        ],
        |target| net.probe_remote(target),
    );
    check(
        &[
            ("tcp 240.0.0.5:80", "at 4740 meant for 240.0.0.5:80"),
            ("tcp 10.27.0.2:80", "at 4740 meant for 10.27.0.2:80"),
            ("tcp 127.0.0.1:9005", "at 9005"),
        ],
        |target| net.probe_local(APP, target),
    );
    check(
        &[("tcp 10.27.0.2:80", "at 80"), ("tcp [fd27::2]:80", "at 80")],
        |target| net.probe_local(PROXY, target),
    );
}

#[test]
fn policy_routing_is_checked_repaired_and_removed() {
    let Some(net) = TestNetwork::new() else {
        return;
    };
    net.exec("ip rule add priority 9 fwmark 9 lookup 9");
    net.install(HOST);
    let without = net.routing();
    let options = format!("{HOST} --preserve-source");
    net.install(&options);
    assert_eq!(net.init(&format!("{options} --check")).1, "");
    let (_, differences, _) = net.init(&format!("{HOST} --check"));
    assert!(
        differences.contains("IPv6: unexpected policy rule `fwmark 0x4a`"),
        "{differences}"
    );
    for (change, expected) in [
        ("ip rule del sport 9000-9010", "sport 9000-9010` is missing"),
        (
            "ip -6 rule del lookup 2740",
            "IPv6: policy rule `fwmark 0x4a` is missing",
        ),
        (
            "ip route flush table 2740",
            "IPv4: the local route in table 2740 is missing",
        ),
    ] {
        net.exec(change);
        let (code, differences, _) = net.init(&format!("{options} --check"));
        assert_eq!(code, 1, "after `{change}`");
        assert!(
            differences.contains(expected),
            "after `{change}`: {differences}"
        );
        net.install(&options);
        assert_eq!(
            net.init(&format!("{options} --check")).0,
            0,
            "after `{change}`"
        );
    }
    // The route is removed even if another program has deleted the rule.
    net.exec("ip -6 rule del lookup 2740");
    net.install(HOST);
    assert_eq!(net.routing(), without);
}
