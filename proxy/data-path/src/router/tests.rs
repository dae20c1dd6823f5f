//! Tests of the router alone, without a listener or a client connection.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::pair::{TestProxy, client_snapshot, endpoint, forward, route};
use http::Request;
use proxy_core::telemetry::record::{Record, RecordKind};
use proxy_core::testing::apps::echo_server;
use proxy_core::testing::{SERVICE, free_address};
use proxy_rules::snapshot::{Protocol, RouteAction, Routes, Snapshot};
use proxy_wire::http::Body;
use proxy_wire::testing::Authority;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use tokio::time::Instant;

/// Returns a proxy whose only cluster has these plaintext endpoints, and which has no listener.
fn proxy(addresses: &[SocketAddr]) -> TestProxy {
    let endpoints = addresses.iter().map(|address| endpoint(*address, None));
    let mut snapshot = client_snapshot(free_address(), Protocol::Http1, endpoints.collect());
    snapshot.listeners.clear();
    TestProxy::new(&Authority::new(), "gateway", snapshot)
}

#[tokio::test]
async fn routes_to_a_destination_that_is_not_a_service() {
    let proxy = proxy(&[echo_server()]);
    let router = Router::new(
        proxy.shared.clone(),
        Direction::Inbound,
        Locality::default(),
    );
    let routes = Arc::new(Routes {
        routes: vec![route(RouteAction::Forward(forward()))],
    });
    let snapshot = proxy.shared.snapshot(Arc::clone);
    let destination = router.bind("shop.example".into(), Some(&routes), &snapshot);
    let request = Request::get("/").header("host", "shop.example");
    let request = request.body(Body::empty()).unwrap();
    let client = ClientInfo::default();
    let response = router
        .route(&destination, &client, request, Instant::now())
        .await;
    assert_eq!(response.status(), 200);
    let count = || proxy.count("maille_requests_total", &["inbound", "shop.example", "2xx"]);
    assert_eq!(count(), 0.0, "the response body is still open");
    drop(response);
    assert_eq!(count(), 1.0);
}

#[tokio::test]
async fn the_record_has_the_backend_every_attempt_and_the_last_endpoint() {
    let addresses = [free_address(), free_address()];
    let proxy = proxy(&addresses);
    let router = Router::new(
        proxy.shared.clone(),
        Direction::Outbound,
        Locality::default(),
    );
    let snapshot = proxy.shared.snapshot(Arc::clone);
    let destination = router.bind("db.example".into(), None, &snapshot);
    let backends = router.bind_backends("db.example", "", &forward().backends, &snapshot);
    let mut record = Record::new(Direction::Outbound, RecordKind::Connection, "".into());
    let client = ClientInfo::default();
    let connected = router
        .connect(&destination, &backends, &client, &mut record)
        .await;
    connected.unwrap_err();
    assert_eq!(record.backend.as_deref(), Some(SERVICE));
    assert_eq!(record.attempts, 2);
    assert!(addresses.contains(&record.server.address.unwrap()));
}

#[tokio::test]
async fn the_balancers_of_removed_clusters_are_evicted() {
    let proxy = proxy(&[free_address()]);
    let router = Router::new(
        proxy.shared.clone(),
        Direction::Outbound,
        Locality::default(),
    );
    let first = proxy.shared.snapshot(Arc::clone);
    let balancers = (0..1_000).map(|pod| {
        let name: Arc<str> = format!("pod-{pod}").into();
        let mut snapshot = Snapshot::default();
        snapshot
            .clusters
            .insert(name.clone(), first.clusters[SERVICE].clone());
        snapshot
            .endpoints
            .insert(name.clone(), first.endpoints[SERVICE].clone());
        router.bind(name.clone(), None, &snapshot);
        Arc::downgrade(&router.balancer(&name, &snapshot).unwrap())
    });
    let balancers: Vec<_> = balancers.collect();
    let alive = balancers.iter().filter_map(Weak::upgrade).count();
    assert!((1..=64).contains(&alive), "{alive}");
}
