//! The limits and the lifetime of taps.

use futures_util::{FutureExt, StreamExt};
use tonic::Code;
use xds_api::maille::v1::{TapEvent, TapReport, TapRequest, TrafficSelector};

use super::*;
use crate::traffic::tap::TapRegistry;
use controller_model::Name;

const MAX_TAPS: usize = 16;
const QUEUE_LENGTH: usize = 64;

#[test]
fn taps_are_limited_and_stop_when_dropped() {
    let (log, registry) = (TestLog::new(), TapRegistry::default());
    let mesh = log.state.mesh();
    let start = || registry.start(mesh, TapRequest::default(), Visibility::default());
    let mut watch = registry.watch(&Name::new("shop", "api-1"));
    let mut running = || -> Vec<u64> {
        let sessions = watch.refresh(mesh, &pod("api", 1)).iter();
        sessions.map(|it| it.config().id).collect()
    };
    let mut streams: Vec<_> = (0..MAX_TAPS).map(|_| start().unwrap()).collect();
    assert_eq!(start().unwrap_err().code(), Code::ResourceExhausted);
    let all = running();
    assert_eq!(all.len(), MAX_TAPS);
    drop(streams.remove(0));
    assert_eq!(running(), all[1..].to_vec());
    streams.push(start().unwrap());
    drop(streams);
    assert!(running().is_empty());
}

#[test]
fn reports_for_a_slow_reader_are_dropped_and_counted() {
    let (log, registry) = (TestLog::new(), TapRegistry::default());
    let mesh = log.state.mesh();
    let started = registry.start(mesh, TapRequest::default(), Visibility::default());
    let mut stream = started.unwrap();
    let mut watch = registry.watch(&Name::new("shop", "api-1"));
    let session = watch.refresh(mesh, &pod("api", 1))[0].clone();
    for number in 0..QUEUE_LENGTH + 6 {
        let event = TapEvent {
            direction: Direction::Inbound.into(),
            flow: Some(inbound(pod("web", 1)).flow),
            ..TapEvent::default()
        };
        let report = TapReport {
            events: vec![event],
            ..TapReport::default()
        };
        session.deliver(mesh, &pod("api", 1), report, number == 0);
    }
    let (mut events, mut dropped, mut attached) = (0, 0, 0);
    while let Some(Some(response)) = stream.next().now_or_never() {
        events += response.events.len();
        dropped += response.dropped;
        attached += response.attached;
    }
    assert_eq!((events, dropped, attached), (QUEUE_LENGTH, 6, 1));
}

#[test]
fn a_tap_wakes_only_the_streams_of_its_target() {
    let log = TestLog::new();
    let mesh = log.state.mesh();
    let registry = TapRegistry::default();
    let mut tapped = registry.watch(&Name::new("shop", "api-1"));
    let other = registry.watch(&Name::new("shop", "web-1"));
    let target = TrafficSelector {
        namespace: "shop".to_owned(),
        kind: "Workload".to_owned(),
        name: "api-1".to_owned(),
    };
    let request = TapRequest {
        target: Some(target),
        ..TapRequest::default()
    };

    let stream = registry.start(mesh, request, Visibility::default());
    assert!(tapped.changed().now_or_never().is_some());
    assert_eq!(tapped.refresh(mesh, &pod("api", 1)).len(), 1);
    assert!(tapped.changed().now_or_never().is_none());

    drop(stream);
    assert!(tapped.changed().now_or_never().is_some());
    assert!(tapped.refresh(mesh, &pod("api", 1)).is_empty());
    assert!(other.changed().now_or_never().is_none());
}
