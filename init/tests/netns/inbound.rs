//! Tests of inbound redirection.

use super::{
    backend::{Backend, on_each_backend},
    fixture::{APP, TestNetwork, check},
};

on_each_backend!(
    a_pod_redirects_all_but_skipped_traffic_and_proxy_ports,
    existing_proxy_connections_survive_the_installation,
    a_stray_segment_does_not_bypass_the_proxy,
    a_host_redirects_registered_ports_only,
);

const LISTENERS: &str = "0.0.0.0:4743 [::]:4743 0.0.0.0:4791 [::]:4791 0.0.0.0:8080 [::]:8080 0.0.0.0:9005 [::]:9005 0.0.0.0:22 [::]:22";

fn setup(backend: Backend, options: &str) -> Option<TestNetwork> {
    let mut net = TestNetwork::new()?;
    net.install(&format!("{options} {}", backend.option()));
    net.listen_local(LISTENERS);
    Some(net)
}

fn a_pod_redirects_all_but_skipped_traffic_and_proxy_ports(backend: Backend) {
    let options = "--skip-inbound-ports 22 --skip-sources 10.27.0.3/32";
    let Some(net) = setup(backend, options) else {
        return;
    };
    check(
        &[
            ("tcp 10.27.0.1:8080", "at 4743 meant for 10.27.0.1:8080"),
            ("tcp [fd27::1]:8080", "at 4743 meant for [fd27::1]:8080"),
            // A port without a listener is redirected too, so the proxy refuses the connection.
            ("tcp 10.27.0.1:8081", "at 4743 meant for 10.27.0.1:8081"),
            ("tcp 10.27.0.1:4743", "at 4743 meant for 10.27.0.1:4743"),
            ("tcp [fd27::1]:4743", "at 4743 meant for [fd27::1]:4743"),
            ("tcp 10.27.0.1:4791", "at 4791"),
            ("tcp [fd27::1]:4791", "at 4791"),
            ("tcp 10.27.0.1:22", "at 22"),
            ("tcp [fd27::1]:22", "at 22"),
            ("tcp 10.27.0.1:8080 10.27.0.3", "at 8080"),
            ("udp 10.27.0.1:8080", "at 8080"),
        ],
        |target| net.probe_remote(target),
    );
    check(
        &[
            ("tcp 10.27.0.1:8080", "at 8080"),
            ("tcp [fd27::1]:8080", "at 8080"),
        ],
        |target| net.probe_local(APP, target),
    );
}

fn existing_proxy_connections_survive_the_installation(backend: Backend) {
    for server in ["10.27.0.2:4700", "[fd27::2]:4700"] {
        let Some(net) = TestNetwork::new() else {
            return;
        };
        assert_eq!(
            net.probe_across_install(server, backend.option()),
            "late",
            "from {server}"
        );
    }
}

fn a_stray_segment_does_not_bypass_the_proxy(backend: Backend) {
    let Some(net) = setup(backend, "") else {
        return;
    };
    let reply = net.probe_after_stray("10.27.0.1:8080");
    assert!(!reply.starts_with("at 8080"), "{reply}");
}

fn a_host_redirects_registered_ports_only(backend: Backend) {
    let Some(net) = setup(
        backend,
        "--mode host --inbound-ports 8080,9000-9010 --skip-sources 10.27.0.3/32",
    ) else {
        return;
    };
    check(
        &[
            ("tcp 10.27.0.1:8080", "at 4743 meant for 10.27.0.1:8080"),
            ("tcp [fd27::1]:9005", "at 4743 meant for [fd27::1]:9005"),
            ("tcp 10.27.0.1:9010", "at 4743 meant for 10.27.0.1:9010"),
            ("tcp 10.27.0.1:22", "at 22"),
            ("tcp [fd27::1]:22", "at 22"),
            ("tcp 10.27.0.1:9005 10.27.0.3", "at 9005"),
            ("tcp 10.27.0.1:9011", "failed: Connection refused"),
        ],
        |target| net.probe_remote(target),
    );
}
