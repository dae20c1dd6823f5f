//! Streams over loopback: the native proxy's with the fake client of `xds-api`, the other forms by hand.
#![allow(clippy::unwrap_used)]

mod variants;
mod loads;
mod harness;

use std::sync::atomic::Ordering;

use tonic::Code;
use xds_api::mesh_version::MeshVersion;
use xds_api::node::{Claim, ENVOY_AGENT, NATIVE_AGENT};
use xds_api::testing::FakeClient;
use xds_api::type_url::TypeUrl;

use self::harness::{Stage, WEB, caller, claim};
use super::auth::admit;
use super::memory_quota::{Burden, MOST};
use super::*;
use crate::xds::translate::native::tests::sample;

#[tokio::test]
async fn a_proxy_gets_its_closure_and_then_only_changes() {
    let mut stage = Stage::start(Some(WEB)).await;
    let mut client = stage.proxy(&["out/web.shop:80", "in/shop/web-1"]).await;
    let all = client.take_until(|state| {
        state.held(TypeUrl::Listener).len() == 2
            && state.held(TypeUrl::Route).len() == 1
            && state.held(TypeUrl::Endpoints).len() == 3
    });
    let all = all.await.unwrap();
    assert_eq!(all[0].version, stage.version().to_string());
    stage.set_health(2);
    let change = client.take().await.unwrap();
    assert_eq!(
        (change.kind, change.resources.len()),
        (TypeUrl::Endpoints, 1)
    );
    assert_eq!(change.version, stage.version().to_string());
    let index = stage.version().index;
    let proxy = stage.roster(|proxy| proxy.clean_through == index).await;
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
async fn a_client_that_returns_is_sent_no_resource_again() {
    let stage = Stage::start(Some(WEB)).await;
    let mut client = stage.proxy(&["out/web.shop:80"]).await;
    client
        .take_until(|state| state.held(TypeUrl::Route).len() == 1)
        .await
        .unwrap();
    let before = client.resource_bytes();
    let other = Stage::start(Some(WEB)).await;
    let seen = Claim {
        view: Some(stage.version()),
        ..claim()
    };
    client.set_node(seen.message());
    other.connect(&mut client).await.unwrap();
    for _ in 0..3 {
        assert!(client.take().await.unwrap().resources.is_empty());
    }
    assert_eq!(client.resource_bytes(), before);
}

#[test]
fn a_sidecar_that_does_not_say_what_it_reads_reads_the_first_level() {
    let log = sample();
    let check = |claim: Claim, expected: Option<u32>| {
        let leaf = caller(Some(WEB), 4_000_000_000).leaf.unwrap();
        let (_, own) = admit(log.state.mesh(), &leaf, Some(&claim.message())).unwrap();
        assert_eq!(own.reads, expected);
    };
    let claim = |agent: &str, level| Claim {
        agent: agent.into(),
        level,
        ..claim()
    };
    check(claim(NATIVE_AGENT, None), Some(1));
    check(claim(NATIVE_AGENT, Some(7)), Some(7));
    // Its messages are Envoy's own, and it passes over what it does not know.
    check(claim(ENVOY_AGENT, None), None);
}

#[test]
fn an_envoy_before_1_40_takes_no_access_log() {
    let log = sample();
    let leaf = caller(Some(WEB), 4_000_000_000).leaf.unwrap();
    for (agent, version, expected) in [
        (ENVOY_AGENT, "1.39.3", false),
        (ENVOY_AGENT, "1.40.0", true),
        (ENVOY_AGENT, "2.0.0", true),
        (NATIVE_AGENT, "0.1.0", true),
    ] {
        let claim = Claim {
            agent: agent.into(),
            agent_version: version.into(),
            ..claim()
        };
        let (_, own) = admit(log.state.mesh(), &leaf, Some(&claim.message())).unwrap();
        assert_eq!(own.logs, expected, "{agent} {version}");
    }
}

#[tokio::test]
async fn a_rejection_is_in_the_roster() {
    let stage = Stage::start(Some(WEB)).await;
    let mut client = stage.proxy(&["host/web.shop"]).await;
    let received = loop {
        let received = client.receive().await.unwrap();
        if received.kind == TypeUrl::Listener {
            break received;
        }
        client.accept(received).await.unwrap();
    };
    client.reject(received, "no such thing").await.unwrap();
    let proxy = stage.roster(|proxy| !proxy.last_nack.is_empty()).await;
    assert!(
        proxy.last_nack.contains("no such thing"),
        "{}",
        proxy.last_nack
    );
    assert_eq!(proxy.clean_through, 0);
    let troubled = Troubled {
        refusing: 1,
        ..Troubled::default()
    };
    assert_eq!(stage.xds.troubled(), troubled);
    drop(client);
    let limit = tokio::time::Instant::now() + Duration::from_secs(10);
    while stage.xds.streams() > 0 {
        assert!(tokio::time::Instant::now() < limit, "the stream stays");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn names_of_all_streams_of_a_workload_are_bounded_together() {
    let stage = Stage::start(Some(WEB)).await;
    let mut client = stage.proxy(&["host/web.shop"]).await;
    client.take().await.unwrap();
    let holder = caller(Some(WEB), 0).leaf.unwrap().holder();
    let others = Burden::new(&stage.xds.shared.memory, holder).unwrap();
    others.taken(|| MOST - (512 << 10)).unwrap();
    // A hundred kilobytes each, for which alone there is room.
    for batch in 0..10 {
        let name = |number| format!("host/{batch}-{number}-{}", "n".repeat(1_000));
        let names: Vec<String> = (0..100).map(name).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        // It may have ended by now.
        client.subscribe(TypeUrl::Listener, &names).await.ok();
    }
    let status = loop {
        if let Err(status) = client.receive().await {
            break status;
        }
    };
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let mut next = FakeClient::new(claim().message());
    next.subscribe(TypeUrl::Listener, &["in/shop/web-1"])
        .await
        .unwrap();
    stage.connect(&mut next).await.unwrap();
}

async fn check_refused(identity: Option<&str>, claim: Claim, code: Code, text: &str) {
    let stage = Stage::start(identity).await;
    let mut client = FakeClient::new(claim.message());
    client
        .subscribe(TypeUrl::Listener, &["in/shop/web-1"])
        .await
        .unwrap();
    let status = stage.connect(&mut client).await.unwrap_err();
    assert_eq!(status.code(), code, "{status}");
    assert!(status.message().contains(text), "{status}");
    stage.supervisor.stop().await;
}

#[tokio::test]
async fn h3_a_node_is_bound_to_its_certificate() {
    check_refused(None, claim(), Code::Unauthenticated, "certificate").await;
    let denied = Code::PermissionDenied;
    check_refused(
        Some("spiffe://test.mesh/admin/ann"),
        claim(),
        denied,
        "not a workload",
    )
    .await;
    check_refused(
        Some("spiffe://other/ns/shop/sa/web"),
        claim(),
        denied,
        "is not in the trust domain",
    )
    .await;
    check_refused(
        Some("spiffe://test.mesh/ns/shop/sa/api"),
        claim(),
        denied,
        "does not match the identity",
    )
    .await;
    let api = Claim {
        service_account: "api".into(),
        ..claim()
    };
    check_refused(
        Some("spiffe://test.mesh/ns/shop/sa/api"),
        api,
        denied,
        "belongs to",
    )
    .await;
    let elsewhere = Claim {
        namespace: "other".into(),
        ..claim()
    };
    check_refused(Some(WEB), elsewhere, denied, "does not match the identity").await;
    let other = Claim {
        agent: "other".into(),
        ..claim()
    };
    check_refused(Some(WEB), other, Code::Unimplemented, "other").await;
    let nobody = Claim {
        workload: String::new(),
        ..claim()
    };
    check_refused(Some(WEB), nobody, Code::InvalidArgument, "node id").await;
}

#[tokio::test]
async fn a_client_that_has_seen_more_is_sent_elsewhere() {
    let future = Claim {
        view: Some(MeshVersion {
            incarnation: 7,
            index: 900,
        }),
        ..claim()
    };
    check_refused(
        Some(WEB),
        future,
        Code::Unavailable,
        "has seen version 7.900",
    )
    .await;
}

#[tokio::test]
async fn without_quorum_only_a_client_with_nothing_is_served() {
    let stage = Stage::start(Some(WEB)).await;
    stage.cluster.quorum.store(false, Ordering::SeqCst);
    let mut fresh = stage.proxy(&["host/web.shop"]).await;
    fresh
        .take_until(|state| !state.held(TypeUrl::Listener).is_empty())
        .await
        .unwrap();
    let seen = Claim {
        view: Some(stage.version()),
        ..claim()
    };
    fresh.set_node(seen.message());
    let status = stage.connect(&mut fresh).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(
        status.message().contains("keep the current config"),
        "{status}"
    );
}

/// Looks of a controller that is cut off, as in a minute. Answers how many streams went.
fn cut_off(xds: &Xds) -> usize {
    (0..60).map(|_| xds.send_to_others(1)).sum()
}

#[tokio::test]
async fn a_controller_that_is_cut_off_sends_its_clients_away() {
    let stage = Stage::start(Some(WEB)).await;
    let mut client = stage.proxy(&["host/nope.shop"]).await;
    client.take().await.unwrap();
    assert!(cut_off(&stage.xds) > 0);
    let status = loop {
        match client.take().await {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(status.message().contains("is partitioned"), "{status}");
}

#[tokio::test]
async fn clients_that_come_back_to_a_controller_that_is_cut_off_hold_the_others() {
    let stage = Stage::start(Some(WEB)).await;
    assert_eq!(stage.xds.send_to_others(1), 0);
    let _client = stage.proxy(&["host/nope.shop"]).await;
    // The one that has just asked, and another one, ask again later.
    let later = Instant::now() + Duration::from_secs(20);
    let ask = |node: &str, at| {
        let mut isolation = stage.xds.shared.isolation();
        isolation.as_mut().unwrap().ask(node.to_owned(), at);
    };
    ask("shop/other", Instant::now());
    ask("shop/other", later);
    ask("shop/web-1", later);
    assert_eq!(cut_off(&stage.xds), 0);
    stage.xds.end_isolation();
    assert!(cut_off(&stage.xds) > 0);
}

#[tokio::test]
async fn a_stopping_controller_ends_its_streams_with_a_status() {
    let stage = Stage::start(Some(WEB)).await;
    let mut client = stage.proxy(&["host/nope.shop"]).await;
    client.take().await.unwrap();
    stage.supervisor.stop().await;
    let status = loop {
        match client.take().await {
            Ok(_) => {}
            Err(status) => break status,
        }
    };
    assert_eq!(status.code(), Code::Unavailable, "{status}");
}

#[tokio::test]
async fn a_stream_ends_with_its_certificate_however_much_there_is_to_say() {
    // The stream is to be there before.
    let soon = crate::identity::now() + 4;
    let mut stage = Stage::until(Some(WEB), soon).await;
    let mut client = stage.proxy(&["out/web.shop:80"]).await;
    let mut health = 1;
    let status = loop {
        match client.take().await {
            Ok(received) if received.kind == TypeUrl::Endpoints => {
                health = 3 - health;
                stage.set_health(health);
            }
            Ok(_) => {}
            Err(status) => break status,
        }
        assert!(crate::identity::now() < soon + 6, "the stream goes on");
    };
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
}

#[tokio::test]
async fn equal_meshes_have_equal_hashes() {
    let mut one = Stage::start(Some(WEB)).await;
    let two = Stage::start(Some(WEB)).await;
    let index = one.version().index;
    let made = |xds: &Xds, index| match xds.resource_hashes(index) {
        Hashes::Made(hashes) => hashes,
        other => panic!("{other:?}"),
    };
    let before = made(&one.xds, index);
    assert_eq!(before, made(&two.xds, index));
    assert_eq!(one.xds.resource_hashes(index + 1), Hashes::NotYet);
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
    one.set_health(2);
    let mut published = one.xds.shared.published.subscribe();
    let wanted = one.version();
    published
        .wait_for(|published| published.version == wanted)
        .await
        .unwrap();
    assert_eq!(one.xds.resource_hashes(index), Hashes::Past);
    let after = made(&one.xds, wanted.index);
    let changed: Vec<_> = before
        .keys()
        .filter(|kind| before[*kind] != after[*kind])
        .collect();
    assert_eq!(changed, ["EDS", "envoy EDS", "grpc EDS"]);
}
