//! Tests of routing through a pair: the effect of each route field on requests and responses.
#![allow(clippy::unwrap_used)]

use crate::pair::{ProxyPair, forward, route};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode};
use proxy_core::testing::SERVICE;
use proxy_core::testing::apps::{echo_server, get};
use proxy_rules::filter::{Filter, Filters, HeaderChange, HeaderChanges, HostRewrite, PathRewrite};
use proxy_rules::matcher::{PathMatch, RouteMatch};
use proxy_rules::snapshot::{
    Backend, Backends, DirectResponse, Protocol, Redirect, Route, RouteAction,
};
use std::sync::Arc;

fn route_at(path: &str, action: RouteAction) -> Route {
    Route {
        matches: RouteMatch {
            path: PathMatch::Segments(path.into()),
            ..RouteMatch::prefix("/")
        },
        ..route(action)
    }
}

fn set(name: &'static str, value: &'static str, append: bool) -> HeaderChange {
    HeaderChange {
        name: HeaderName::from_static(name),
        value: HeaderValue::from_static(value),
        append,
    }
}

fn backend(cluster: &str, weight: u32) -> Backend {
    Backend {
        cluster: cluster.into(),
        weight,
        filters: Filters::default(),
    }
}

#[tokio::test]
async fn the_first_route_that_matches_is_taken() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let mut rewritten = forward();
    rewritten.filters = Filters::from_iter([
        Filter::Rewrite(PathRewrite::Prefix("/v2".into())),
        Filter::Host(HostRewrite(HeaderValue::from_static("other.example"))),
    ]);
    let mut changed = route_at("/old", RouteAction::Forward(rewritten));
    changed.filters = Filters::from_iter([
        Filter::RequestHeaders(HeaderChanges {
            set: vec![set("x-route", "old", false)],
            remove: vec![HeaderName::from_static("x-secret")],
        }),
        Filter::ResponseHeaders(HeaderChanges {
            set: vec![set("x-answer", "changed", false)],
            remove: Vec::new(),
        }),
    ]);
    let redirect = Redirect {
        status: StatusCode::MOVED_PERMANENTLY,
        scheme: None,
        host: Some("new.example".into()),
        port: None,
        path: None,
    };
    let direct = DirectResponse {
        status: StatusCode::IM_A_TEAPOT,
        body: Bytes::from_static(b"tea"),
    };
    pair.route(vec![
        changed,
        route_at("/moved", RouteAction::Redirect(redirect)),
        route_at("/tea", RouteAction::Respond(direct)),
    ]);
    let (status, seen) = get(pair.listen, "/old/x?y=1").await;
    assert_eq!(status, 200);
    assert!(
        seen.starts_with("GET /v2/x?y=1 HTTP/1.1\nhost: other.example\n"),
        "{seen}"
    );
    assert!(seen.contains("x-route: old"), "{seen}");
    assert_eq!(get(pair.listen, "/moved/x").await.0, 301);
    assert_eq!(get(pair.listen, "/tea").await, (418, "tea".to_owned()));
    assert_eq!(get(pair.listen, "/other").await.0, 404);
    assert_eq!(pair.client.count("maille_errors_total", &["no_route"]), 1.0);
}

#[tokio::test]
async fn weights_split_requests_and_a_missing_backend_returns_500() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let mut split = forward();
    split.backends = Arc::new(Backends::new(vec![
        backend(SERVICE, 90),
        backend("demo/gone:80", 10),
        backend(SERVICE, 0),
    ]));
    pair.route(vec![route(RouteAction::Forward(split))]);
    let mut missing = 0;
    for _ in 0..400 {
        missing += u32::from(get(pair.listen, "/").await.0 == 500);
    }
    assert!(
        (15..75).contains(&missing),
        "{missing} of 400 went to 10 percent"
    );
    assert_eq!(
        pair.client
            .count("maille_requests_total", &["demo/gone:80", "5xx"]),
        f64::from(missing)
    );
}

#[tokio::test]
async fn routes_change_under_a_live_connection() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    assert_eq!(get(pair.listen, "/").await.0, 200);
    pair.route(vec![]);
    assert_eq!(get(pair.listen, "/").await.0, 404);
    pair.client.change(|snapshot| snapshot.listeners.clear());
    assert_eq!(
        get(pair.listen, "/").await.0,
        0,
        "a removed destination resets the connection"
    );
}
