//! Tests of outbound redirection.

use super::{
    backend::{Backend, on_each_backend},
    fixture::{APP, PROXY, TestNetwork, check},
};

on_each_backend!(
    a_pod_redirects_all_but_skipped_and_local_traffic,
    a_host_redirects_virtual_addresses_only,
    without_routes_a_connect_fails_before_it_could_be_redirected,
    the_proxy_can_be_identified_by_its_group,
    dns_goes_to_the_proxy_except_from_the_proxy,
    only_queries_to_the_listed_servers_go_to_the_proxy,
    a_namespace_with_no_address_but_loopback_reaches_virtual_addresses,
);

/// The proxy's listeners, and the application's own.
const LISTENERS: &str = "127.0.0.1:4740 [::1]:4740 127.0.0.1:4753 [::1]:4753 127.0.0.1:8080 [::1]:8080 10.27.0.1:8080 [fd27::1]:8080";
/// Two remote servers.
const SERVERS: &str =
    "10.27.0.2:80 10.27.0.2:22 10.27.0.3:80 10.27.0.2:53 [fd27::2]:80 [fd27::2]:22 [fd27::2]:53";

fn setup(backend: Backend, options: &str) -> Option<TestNetwork> {
    let mut net = TestNetwork::new()?;
    net.install(&format!("{options} {}", backend.option()));
    net.listen_local(LISTENERS);
    net.listen_remote(SERVERS);
    Some(net)
}

fn a_pod_redirects_all_but_skipped_and_local_traffic(backend: Backend) {
    let options = "--skip-outbound-ports 22 --skip-destinations 10.27.0.3/32";
    let Some(net) = setup(backend, options) else {
        return;
    };
    check(
        &[
            ("tcp 10.27.0.2:80", "at 4740 meant for 10.27.0.2:80"),
            ("tcp [fd27::2]:80", "at 4740 meant for [fd27::2]:80"),
            // Skipped ports and destinations are reached directly.
            ("tcp 10.27.0.2:22", "at 22"),
            ("tcp [fd27::2]:22", "at 22"),
            ("tcp 10.27.0.3:80", "at 80"),
            // Virtual IPs are redirected on every port, although their only route is via lo.
            ("tcp 240.0.0.5:80", "at 4740 meant for 240.0.0.5:80"),
            ("tcp 247.1.2.3:22", "at 4740 meant for 247.1.2.3:22"),
            (
                "tcp 240.0.0.5:80 10.27.0.1",
                "at 4740 meant for 240.0.0.5:80",
            ),
            (
                "tcp [fd4d:6169:6c6c:65::5]:80",
                "at 4740 meant for [fd4d:6169:6c6c:65::5]:80",
            ),
            (
                "tcp [fd4d:6169:6c6c:65::5]:22 fd27::1",
                "at 4740 meant for [fd4d:6169:6c6c:65::5]:22",
            ),
            // The application calls itself directly.
            ("tcp 127.0.0.1:8080", "at 8080"),
            ("tcp [::1]:8080", "at 8080"),
            ("tcp 10.27.0.1:8080", "at 8080"),
            ("tcp [fd27::1]:8080", "at 8080"),
            // UDP is not redirected.
            ("udp 10.27.0.2:80", "at 80"),
            ("udp 10.27.0.2:53", "at 53"),
        ],
        |target| net.probe_local(APP, target),
    );
    check(
        &[
            ("tcp 10.27.0.2:80", "at 80"),
            ("tcp [fd27::2]:80", "at 80"),
            ("tcp 10.27.0.1:8080", "at 8080"),
        ],
        |target| net.probe_local(PROXY, target),
    );
}

fn a_host_redirects_virtual_addresses_only(backend: Backend) {
    let Some(net) = setup(backend, "--mode host") else {
        return;
    };
    check(
        &[
            ("tcp 240.0.0.5:80", "at 4740 meant for 240.0.0.5:80"),
            (
                "tcp [fd4d:6169:6c6c:65::5]:443",
                "at 4740 meant for [fd4d:6169:6c6c:65::5]:443",
            ),
            ("tcp 10.27.0.2:80", "at 80"),
            ("tcp [fd27::2]:22", "at 22"),
            ("tcp 10.27.0.1:8080", "at 8080"),
        ],
        |target| net.probe_local(APP, target),
    );
}

fn without_routes_a_connect_fails_before_it_could_be_redirected(backend: Backend) {
    let Some(net) = setup(backend, "--mode host --no-routes") else {
        return;
    };
    check(
        &[
            ("tcp 240.0.0.5:80", "failed: Network is unreachable"),
            (
                "tcp [fd4d:6169:6c6c:65::5]:80",
                "failed: Network is unreachable",
            ),
        ],
        |target| net.probe_local(APP, target),
    );
}

fn the_proxy_can_be_identified_by_its_group(backend: Backend) {
    let Some(net) = setup(backend, &format!("--proxy-gid {APP}")) else {
        return;
    };
    check(&[("tcp 10.27.0.2:80", "at 80")], |target| {
        net.probe_local(APP, target)
    });
    check(&[("tcp 10.27.0.2:80", "at 4740")], |target| {
        net.probe_local(PROXY, target)
    });
}

fn dns_goes_to_the_proxy_except_from_the_proxy(backend: Backend) {
    let Some(net) = setup(backend, "--dns all --mode host") else {
        return;
    };
    let queries = [
        "udp 10.27.0.2:53",
        "tcp 10.27.0.2:53",
        "udp [fd27::2]:53",
        "tcp [fd27::2]:53",
        "udp 127.0.0.53:53",
    ];
    check(&queries.map(|query| (query, "at 4753")), |target| {
        net.probe_local(APP, target)
    });
    check(
        &queries[..4]
            .iter()
            .map(|query| (*query, "at 53"))
            .collect::<Vec<_>>(),
        |target| net.probe_local(PROXY, target),
    );
    check(&[("udp 10.27.0.2:80", "at 80")], |target| {
        net.probe_local(APP, target)
    });
}

fn only_queries_to_the_listed_servers_go_to_the_proxy(backend: Backend) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "nameserver 127.0.0.53\nnameserver fd27::2\n").unwrap();
    let Some(net) = setup(
        backend,
        &format!(
            "--dns servers --resolv-conf {} --mode host",
            file.path().display()
        ),
    ) else {
        return;
    };
    check(
        &[
            ("udp 127.0.0.53:53", "at 4753"),
            ("tcp 127.0.0.53:53", "at 4753"),
            ("udp [fd27::2]:53", "at 4753"),
            // A local resolver's upstream queries.
            ("udp 10.27.0.2:53", "at 53"),
        ],
        |target| net.probe_local(APP, target),
    );
}

fn a_namespace_with_no_address_but_loopback_reaches_virtual_addresses(backend: Backend) {
    let Some(net) = setup(backend, "") else {
        return;
    };
    net.exec("ip addr flush dev wire");
    check(
        &[
            ("tcp 240.0.0.5:80", "at 4740 meant for 240.0.0.5:80"),
            (
                "tcp [fd4d:6169:6c6c:65::5]:80",
                "at 4740 meant for [fd4d:6169:6c6c:65::5]:80",
            ),
        ],
        |target| net.probe_local(APP, target),
    );
}
