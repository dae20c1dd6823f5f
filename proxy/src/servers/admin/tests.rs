//! Tests of the admin pages: routing, content and access control.
#![allow(clippy::unwrap_used)]

use super::http::serve_request;
use super::pages::{Admin, AdminScope, AdminWorkload, AdminWorkloads};
use crate::xds::tests::Fixture;
use ::http::Request;
use http_body_util::BodyExt;
use maille_process::logging;
use proxy_control::health::ContainerProbes;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::testing::apps::TEST_TIMEOUT;
use proxy_core::util::drain::DrainRequest;
use proxy_core::util::supervise::Readiness;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// Logging can be initialized only once per process.
static LOG: LazyLock<logging::LogLevel> = LazyLock::new(logging::LogLevel::for_test);

async fn send_request(
    admin: &Admin,
    scope: AdminScope,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, String) {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .body(())
        .unwrap();
    let response = admin
        .handle(scope, &request.into_parts().0, body.as_bytes())
        .await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

async fn admin(world: &Fixture) -> (Admin, crate::xds::tests::ProxyRun) {
    world.add_service();
    let proxy = world.start();
    let identity = proxy.identity.clone();
    proxy.warm_up().await;
    let admin = Admin {
        readiness: Readiness::default(),
        registration: Readiness::default(),
        metrics: Metrics::new(),
        envoy: None,
        envoy_config: None,
        log: LOG.clone(),
        workloads: AdminWorkloads::Single(AdminWorkload {
            identity,
            xds: proxy.xds.clone(),
        }),
        configuration: "egress: allow\n".into(),
        drain: DrainRequest::default(),
        probes: ContainerProbes::default(),
    };
    (admin, proxy)
}

#[tokio::test]
async fn each_page_is_served_only_in_its_scope() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let table = [
        ("GET", "/ready", 200, 200),
        ("GET", "/registered", 200, 200),
        ("GET", "/live", 200, 200),
        ("GET", "/metrics", 200, 200),
        ("GET", "/config", 200, 404),
        ("GET", "/status", 200, 404),
        ("GET", "/settings", 200, 404),
        ("GET", "/certificates", 200, 404),
        ("GET", "/log-level", 200, 404),
        ("POST", "/drain", 202, 404),
        ("GET", "/drain", 405, 404),
        ("POST", "/withdraw", 202, 404),
        ("GET", "/withdraw", 405, 404),
        ("DELETE", "/config", 405, 404),
        ("GET", "/else", 404, 404),
    ];
    for (method, path, loopback, public) in table {
        let status_code = send_request(&admin, AdminScope::Loopback, method, path, "")
            .await
            .0;
        assert_eq!(status_code, loopback, "{method} {path} on the loopback");
        let status_code = send_request(&admin, AdminScope::Public, method, path, "")
            .await
            .0;
        assert_eq!(status_code, public, "{method} {path} on the metrics port");
    }
}

#[tokio::test]
async fn read_only_scope_rejects_changes() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let table = [
        ("GET", "/status", 200),
        ("GET", "/log-level", 200),
        ("PUT", "/log-level", 403),
        ("POST", "/drain", 403),
        ("POST", "/withdraw", 403),
    ];
    for (method, path, expected) in table {
        let status_code = send_request(&admin, AdminScope::Host, method, path, "debug")
            .await
            .0;
        assert_eq!(status_code, expected, "{method} {path}");
    }
}

#[tokio::test]
async fn an_application_cannot_stop_a_native_sidecar() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let table = [
        ("POST", "/drain", 403),
        ("POST", "/withdraw", 403),
        ("GET", "/config", 200),
    ];
    for (method, path, expected) in table {
        let (status, _) = send_request(&admin, AdminScope::Pod, method, path, "").await;
        assert_eq!(status, expected, "{method} {path}");
    }
}

#[tokio::test]
async fn the_internet_sees_only_the_health_of_a_gateway() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    for (path, expected) in [("/ready", 200), ("/metrics", 403), ("/config", 404)] {
        let (status, _) = send_request(&admin, AdminScope::Edge, "GET", path, "").await;
        assert_eq!(status, expected, "{path}");
    }
}

#[tokio::test]
async fn readiness_lists_pending_conditions() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let pending = admin.readiness.wait_for("a certificate");
    let (status, text) = send_request(&admin, AdminScope::Public, "GET", "/ready", "").await;
    assert_eq!(
        (status, text.as_str()),
        (503, "waiting for: a certificate\n")
    );
    drop(pending);
    assert_eq!(
        send_request(&admin, AdminScope::Public, "GET", "/ready", "")
            .await
            .0,
        200
    );
}

#[tokio::test]
async fn config_dump_is_complete_and_has_no_secrets() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let (_, config) = send_request(&admin, AdminScope::Loopback, "GET", "/config", "").await;
    let json: serde_json::Value = serde_json::from_str(&config).unwrap();
    insta::assert_json_snapshot!(json);
    let (_, certificates) =
        send_request(&admin, AdminScope::Loopback, "GET", "/certificates", "").await;
    let json: serde_json::Value = serde_json::from_str(&certificates).unwrap();
    assert_eq!(json["identity"], "spiffe://mesh.test/ns/shop/sa/web");
    assert_eq!(json["chain"].as_array().unwrap().len(), 1);
    assert!(!certificates.to_lowercase().contains("key"));
}

#[tokio::test]
async fn log_level_can_be_set_and_is_validated() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let (status, _) =
        send_request(&admin, AdminScope::Loopback, "PUT", "/log-level", "debug\n").await;
    assert_eq!(status, 200);
    let (_, level) = send_request(&admin, AdminScope::Loopback, "GET", "/log-level", "").await;
    assert_eq!(level, "debug\n");
    let (status, text) =
        send_request(&admin, AdminScope::Loopback, "PUT", "/log-level", "=,=").await;
    assert_eq!(status, 400, "{text}");
}

#[tokio::test]
async fn requests_from_web_pages_are_rejected() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let request = Request::post("/drain").header("origin", "http://example.org");
    let head = request.body(()).unwrap().into_parts().0;
    let response = admin.handle(AdminScope::Loopback, &head, b"").await;
    assert_eq!(response.status(), 403);
}

#[tokio::test]
async fn stalled_client_times_out() {
    let world = Fixture::new().await;
    let (admin, _proxy) = admin(&world).await;
    let admin = Arc::new(admin);
    for sent in [
        "",
        "GET /rea",
        "PUT /log-level HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\n\r\nde",
        "GET /config HTTP/1.1\r\nhost: a\r\n\r\n",
    ] {
        // The buffer is smaller than any response.
        let (mut client, server) = tokio::io::duplex(100);
        client.write_all(sent.as_bytes()).await.unwrap();
        let limit = Duration::from_millis(10);
        let serving = serve_request(server, limit, AdminScope::Loopback, Arc::clone(&admin));
        let result = tokio::time::timeout(TEST_TIMEOUT, serving).await;
        assert!(result.is_ok(), "no timeout after sending {sent:?}");
    }
}

#[tokio::test]
async fn multiple_workloads_are_shown_by_name() {
    let world = Fixture::new().await;
    let (mut admin, proxy) = admin(&world).await;
    let workload = || AdminWorkload {
        identity: proxy.identity.clone(),
        xds: proxy.xds.clone(),
    };
    let names = ["shop/api", "shop/web"].map(str::to_owned);
    let multiple = names.map(|name| (name, workload())).into();
    let (_, single) = send_request(&admin, AdminScope::Loopback, "GET", "/certificates", "").await;
    admin.workloads = AdminWorkloads::Multiple(multiple);
    let parsed = |text: String| serde_json::from_str::<serde_json::Value>(&text).unwrap();
    let (_, certificates) =
        send_request(&admin, AdminScope::Loopback, "GET", "/certificates", "").await;
    let json = parsed(certificates);
    assert_eq!(json["workloads"]["shop/web"], parsed(single));
    let (_, status) = send_request(&admin, AdminScope::Loopback, "GET", "/status", "").await;
    let json = parsed(status);
    assert_eq!(json["version"], env!("CARGO_PKG_VERSION"));
    let identity = &json["workloads"]["shop/api"]["identity"];
    assert_eq!(identity, "spiffe://mesh.test/ns/shop/sa/web");
    let (_, config) = send_request(&admin, AdminScope::Loopback, "GET", "/config", "").await;
    assert!(parsed(config)["workloads"]["shop/api"]["inbound"].is_object());
}

#[tokio::test]
async fn metrics_report_control_plane_status_per_workload() {
    let world = Fixture::new().await;
    let (admin, proxy) = admin(&world).await;
    let AdminWorkloads::Single(workload) = &admin.workloads else {
        panic!("expected a single workload");
    };
    let multiple = [("shop/web".to_owned(), workload.clone())];
    let multiple = AdminWorkloads::Multiple(multiple.into());
    let not_after = proxy.identity.current().unwrap().not_after;
    for (workloads, label) in [
        (admin.workloads.clone(), ""),
        (multiple, r#"{workload="shop/web"}"#),
    ] {
        let metrics = Metrics::new();
        metrics.register(|registry| registry.register_collector(Box::new(workloads)));
        let text = metrics.encode().unwrap();
        let value = |name: &str| {
            let series = format!("maille_{name}{label} ");
            let mut lines = text.lines();
            let value = lines.find_map(|line| line.strip_prefix(&series));
            let value = value.unwrap_or_else(|| panic!("no {series}in {text}"));
            value.parse::<i64>().unwrap()
        };
        assert_eq!(value("certificate_expiration_timestamp_seconds"), not_after);
        assert_eq!(value("control_plane_connected"), 1);
        let last_contact = value("control_plane_last_contact_timestamp_seconds");
        assert!(
            last_contact > 0 && last_contact <= not_after,
            "{last_contact}"
        );
        assert_eq!(value("control_plane_heard_timestamp_seconds"), last_contact);
    }
}
