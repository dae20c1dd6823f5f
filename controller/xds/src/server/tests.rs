//! Tests of xDS streams over loopback. Native proxy streams use the fake client of `xds-api`, and
//! the other variants use raw requests.
#![allow(clippy::unwrap_used)]

mod variants;
mod loads;
mod harness;

use std::sync::atomic::Ordering;

use tonic::Code;
use xds_api::mesh_version::MeshVersion;
use xds_api::node::{ENVOY_AGENT, NATIVE_AGENT, NodeInfo};
use xds_api::testing::FakeClient;
use xds_api::type_url::TypeUrl;

use self::harness::{TestServer, WEB, caller, claim};
use super::auth::authorize;
use super::memory_quota::{MAX_WORKLOAD_BYTES, StreamMemory};
use super::*;
use crate::translate::native::tests::sample;

#[tokio::test]
async fn proxy_receives_its_dependencies_and_then_only_changes() {
    let mut server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["out/web.shop:80", "in/shop/web-1"]).await;
    let responses = client.ack_until(|state| {
        state.resource_versions(TypeUrl::Listener).len() == 2
            && state.resource_versions(TypeUrl::Route).len() == 1
            && state.resource_versions(TypeUrl::Endpoints).len() == 3
    });
    let responses = responses.await.unwrap();
    assert_eq!(responses[0].version, server.version().to_string());
    server.set_health(2);
    let change = client.receive_and_ack().await.unwrap();
    assert_eq!(
        (change.kind, change.resources.len()),
        (TypeUrl::Endpoints, 1)
    );
    assert_eq!(change.version, server.version().to_string());
    let index = server.version().index;
    let proxy = server
        .wait_for_client(|proxy| proxy.clean_through == index)
        .await;
    assert_eq!(
        (
            proxy.node.as_str(),
            proxy.spiffe_id.as_str(),
            proxy.version.as_str()
        ),
        ("shop/web-1", WEB, "1.2.3")
    );
    assert_eq!((proxy.behind_seconds, proxy.resources), (0, 9));
    assert_eq!(
        usize::try_from(proxy.resource_bytes).unwrap(),
        client.resource_bytes()
    );
}

#[tokio::test]
async fn unaffected_client_counts_as_current_until_it_owes_an_ack() {
    let mut server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["out/web.shop:80"]).await;
    let has_routes = client.ack_until(|state| state.resource_versions(TypeUrl::Route).len() == 1);
    has_routes.await.unwrap();
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: other}\nspec: {selector: {app: other}, ports: [{port: 80}]}";
    server.put(service);
    let unrelated = server.version().index;
    server
        .wait_for_client(|proxy| proxy.clean_through == unrelated)
        .await;

    server.set_health(2);
    let unacknowledged = client.receive().await.unwrap();
    assert_eq!(unacknowledged.kind, TypeUrl::Endpoints);
    server.put(&service.replace("other", "last"));
    // This listener shows that the stream has seen the last change.
    client
        .subscribe(TypeUrl::Listener, &["host/last.shop"])
        .await
        .unwrap();
    let listeners = client.ack_until(|state| {
        state
            .resource_versions(TypeUrl::Listener)
            .contains_key("host/last.shop")
    });
    listeners.await.unwrap();
    assert_eq!(server.xds.proxies()[0].clean_through, unrelated);
}

#[tokio::test]
async fn reconnecting_client_is_not_resent_resources() {
    let server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["out/web.shop:80"]).await;
    client
        .ack_until(|state| state.resource_versions(TypeUrl::Route).len() == 1)
        .await
        .unwrap();
    let before = client.resource_bytes();
    let other = TestServer::start(Some(WEB)).await;
    let seen = NodeInfo {
        view: Some(server.version()),
        ..claim()
    };
    client.set_node(seen.to_node());
    other.connect(&mut client).await.unwrap();
    for _ in 0..3 {
        assert!(client.receive_and_ack().await.unwrap().resources.is_empty());
    }
    assert_eq!(client.resource_bytes(), before);
}

#[test]
fn only_a_native_client_needs_a_served_feature_level() {
    let log = sample();
    let check = |agent: &str, level, expected: Result<Option<u32>, Code>| {
        let claim = NodeInfo {
            agent: agent.into(),
            level,
            ..claim()
        };
        let leaf = caller(Some(WEB), 4_000_000_000).leaf.unwrap();
        let found = authorize(log.state.mesh(), &leaf, Some(&claim.to_node()));
        let found = found.map(|(_, identity)| identity.max_level);
        assert_eq!(found.map_err(|status| status.code()), expected);
    };
    check(NATIVE_AGENT, None, Err(Code::FailedPrecondition));
    check(NATIVE_AGENT, Some(4), Err(Code::FailedPrecondition));
    check(NATIVE_AGENT, Some(7), Ok(Some(7)));
    // Envoy receives its own message types, and ignores unknown fields.
    check(ENVOY_AGENT, None, Ok(None));
}

#[test]
fn envoy_before_1_40_gets_no_access_log() {
    let log = sample();
    let leaf = caller(Some(WEB), 4_000_000_000).leaf.unwrap();
    for (agent, version, expected) in [
        (ENVOY_AGENT, "1.39.3", false),
        (ENVOY_AGENT, "1.40.0", true),
        (ENVOY_AGENT, "2.0.0", true),
        (NATIVE_AGENT, "0.1.0", true),
    ] {
        let claim = NodeInfo {
            agent: agent.into(),
            agent_version: version.into(),
            ..claim()
        };
        let (_, identity) = authorize(log.state.mesh(), &leaf, Some(&claim.to_node())).unwrap();
        assert_eq!(identity.supports_access_log, expected, "{agent} {version}");
    }
}

#[tokio::test]
async fn nack_is_recorded_in_the_client_registry() {
    let server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["host/web.shop"]).await;
    let received = loop {
        let received = client.receive().await.unwrap();
        if received.kind == TypeUrl::Listener {
            break received;
        }
        client.accept(received).await.unwrap();
    };
    client.reject(received, "no such thing").await.unwrap();
    let proxy = server
        .wait_for_client(|proxy| !proxy.last_nack.is_empty())
        .await;
    assert!(
        proxy.last_nack.contains("no such thing"),
        "{}",
        proxy.last_nack
    );
    assert_eq!(proxy.clean_through, 0);
    let unhealthy = UnhealthyStreams {
        rejecting: 1,
        ..UnhealthyStreams::default()
    };
    assert_eq!(server.xds.unhealthy(), unhealthy);
    drop(client);
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    while server.xds.streams() > 0 {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the stream was not closed"
        );
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn memory_quota_covers_all_streams_of_a_workload() {
    let server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["host/web.shop"]).await;
    client.receive_and_ack().await.unwrap();
    let holder = caller(Some(WEB), 0).leaf.unwrap().holder();
    let others = StreamMemory::new(&server.xds.shared.memory, holder).unwrap();
    others
        .on_request(|| MAX_WORKLOAD_BYTES - (512 << 10))
        .unwrap();
    // Each batch is 100 kB, which alone would fit.
    for batch in 0..10 {
        let name = |number| format!("host/{batch}-{number}-{}", "n".repeat(1_000));
        let names: Vec<String> = (0..100).map(name).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        // The stream may already be closed.
        client.subscribe(TypeUrl::Listener, &names).await.ok();
    }
    let status = loop {
        if let Err(status) = client.receive().await {
            break status;
        }
    };
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let mut next = FakeClient::new(claim().to_node());
    next.subscribe(TypeUrl::Listener, &["in/shop/web-1"])
        .await
        .unwrap();
    server.connect(&mut next).await.unwrap();
}

async fn check_rejected(identity: Option<&str>, claim: NodeInfo, code: Code, text: &str) {
    let server = TestServer::start(identity).await;
    let mut client = FakeClient::new(claim.to_node());
    client
        .subscribe(TypeUrl::Listener, &["in/shop/web-1"])
        .await
        .unwrap();
    let status = server.connect(&mut client).await.unwrap_err();
    assert_eq!(status.code(), code, "{status}");
    assert!(status.message().contains(text), "{status}");
    server.supervisor.stop().await;
}

#[tokio::test]
async fn node_must_match_its_certificate() {
    check_rejected(None, claim(), Code::Unauthenticated, "certificate").await;
    let denied = Code::PermissionDenied;
    check_rejected(
        Some("spiffe://test.mesh/admin/ann"),
        claim(),
        denied,
        "not a workload",
    )
    .await;
    check_rejected(
        Some("spiffe://other/ns/shop/sa/web"),
        claim(),
        denied,
        "is not in the trust domain",
    )
    .await;
    check_rejected(
        Some("spiffe://test.mesh/ns/shop/sa/api"),
        claim(),
        denied,
        "does not match the identity",
    )
    .await;
    let api = NodeInfo {
        service_account: "api".into(),
        ..claim()
    };
    check_rejected(
        Some("spiffe://test.mesh/ns/shop/sa/api"),
        api,
        denied,
        "belongs to",
    )
    .await;
    let elsewhere = NodeInfo {
        namespace: "other".into(),
        ..claim()
    };
    check_rejected(Some(WEB), elsewhere, denied, "does not match the identity").await;
    let other = NodeInfo {
        agent: "other".into(),
        ..claim()
    };
    check_rejected(Some(WEB), other, Code::Unimplemented, "other").await;
    let unnamed = NodeInfo {
        workload: String::new(),
        ..claim()
    };
    check_rejected(Some(WEB), unnamed, Code::InvalidArgument, "node id").await;
}

#[tokio::test]
async fn client_with_a_newer_version_is_rejected() {
    let future = NodeInfo {
        view: Some(MeshVersion {
            incarnation: 7,
            index: 900,
        }),
        ..claim()
    };
    check_rejected(
        Some(WEB),
        future,
        Code::Unavailable,
        "has seen version 7.900",
    )
    .await;
}

#[tokio::test]
async fn without_quorum_only_a_client_without_config_is_served() {
    let server = TestServer::start(Some(WEB)).await;
    server.consensus.quorum.store(false, Ordering::SeqCst);
    let mut fresh = server.proxy(&["host/web.shop"]).await;
    fresh
        .ack_until(|state| !state.resource_versions(TypeUrl::Listener).is_empty())
        .await
        .unwrap();
    let seen = NodeInfo {
        view: Some(server.version()),
        ..claim()
    };
    fresh.set_node(seen.to_node());
    let status = server.connect(&mut fresh).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(
        status.message().contains("keep the current config"),
        "{status}"
    );
}

/// Simulates a minute of partition. Returns the number of streams shed.
fn run_partitioned(xds: &XdsServer) -> usize {
    (0..60).map(|_| xds.shed_partitioned(1)).sum()
}

#[tokio::test]
async fn partitioned_controller_sheds_its_clients() {
    let server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["host/nope.shop"]).await;
    client.receive_and_ack().await.unwrap();
    assert!(run_partitioned(&server.xds) > 0);
    let status = loop {
        match client.receive_and_ack().await {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(status.message().contains("is partitioned"), "{status}");
}

#[tokio::test]
async fn returning_clients_stop_a_partitioned_controller_from_shedding() {
    let server = TestServer::start(Some(WEB)).await;
    assert_eq!(server.xds.shed_partitioned(1), 0);
    let _client = server.proxy(&["host/nope.shop"]).await;
    // The client that just connected and one other both return later.
    let later = Instant::now() + Duration::from_secs(20);
    let connect = |node: &str, at| {
        let mut isolation = server.xds.shared.partition();
        isolation
            .as_mut()
            .unwrap()
            .record_attempt(node.to_owned(), at);
    };
    connect("shop/other", Instant::now());
    connect("shop/other", later);
    connect("shop/web-1", later);
    assert_eq!(run_partitioned(&server.xds), 0);
    server.xds.end_partition();
    assert!(run_partitioned(&server.xds) > 0);
}

#[tokio::test]
async fn shutdown_closes_streams_with_a_status() {
    let server = TestServer::start(Some(WEB)).await;
    let mut client = server.proxy(&["host/nope.shop"]).await;
    client.receive_and_ack().await.unwrap();
    server.supervisor.stop().await;
    let status = loop {
        match client.receive_and_ack().await {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Unavailable, "{status}");
}

#[tokio::test]
async fn busy_stream_closes_when_its_certificate_expires() {
    // Leave enough time to open the stream first.
    let not_after = controller_core::identity::now() + 4;
    let mut server = TestServer::start_with_expiry(Some(WEB), not_after).await;
    let mut client = server.proxy(&["out/web.shop:80"]).await;
    let mut health = 1;
    let status = loop {
        match client.receive_and_ack().await {
            Ok(received) if received.kind == TypeUrl::Endpoints => {
                health = 3 - health;
                server.set_health(health);
            }
            Ok(_) => {}
            Err(status) => break status,
        }
        assert!(
            controller_core::identity::now() < not_after + 6,
            "the stream outlived its certificate"
        );
    };
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
}

#[tokio::test]
async fn equal_meshes_have_equal_hashes() {
    let mut first = TestServer::start(Some(WEB)).await;
    let second = TestServer::start(Some(WEB)).await;
    let index = first.version().index;
    let hashes_at = |xds: &XdsServer, index| match xds.resource_hashes(index) {
        ResourceHashes::Ready(hashes) => hashes,
        other => panic!("{other:?}"),
    };
    let before = hashes_at(&first.xds, index);
    assert_eq!(before, hashes_at(&second.xds, index));
    assert_eq!(first.xds.resource_hashes(index + 1), ResourceHashes::Behind);
    assert_eq!(
        before.keys().collect::<Vec<_>>(),
        [
            "CDS",
            "ECDS",
            "EDS",
            "LDS",
            "RDS",
            "SDS",
            "envoy CDS",
            "envoy ECDS",
            "envoy EDS",
            "envoy LDS",
            "envoy RDS",
            "envoy SDS",
            "grpc CDS",
            "grpc ECDS",
            "grpc EDS",
            "grpc LDS",
            "grpc RDS",
            "grpc SDS"
        ]
    );
    first.set_health(2);
    let mut published = first.xds.shared.published.subscribe();
    let target = first.version();
    published
        .wait_for(|published| published.version == target)
        .await
        .unwrap();
    assert_eq!(first.xds.resource_hashes(index), ResourceHashes::Ahead);
    let after = hashes_at(&first.xds, target.index);
    let changed: Vec<_> = before
        .keys()
        .filter(|kind| before[*kind] != after[*kind])
        .collect();
    assert_eq!(changed, ["EDS", "envoy EDS", "grpc EDS"]);
}

#[tokio::test]
async fn shed_stream_receives_the_true_reason() {
    for (limit, reason) in [(None, "more than its share"), (Some(0), "memory limit")] {
        let server = TestServer::start(Some(WEB)).await;
        let mut client = server.proxy(&["out/web.shop:80"]).await;
        let has_routes = client.ack_until(|it| it.resource_versions(TypeUrl::Route).len() == 1);
        has_routes.await.unwrap();
        server.xds.set_stream_limit(limit);
        server.xds.shed(1);
        let status = loop {
            if let Err(status) = client.receive().await {
                break status;
            }
        };
        assert!(status.message().contains(reason), "{status}");
    }
}
