//! Names in hidden namespaces can be neither seen nor probed.

use xds_api::maille::v1::TrafficSelector;
use xds_api::maille::v1::traffic_request::{Dimension, Perspective};

use super::*;

/// Returns a query on calls from `shop/web-1` to `vault/keys-1`, which both ends report.
fn calls_to_vault(visible: &[&str], perspective: Perspective) -> Scenario {
    let keys = Party {
        namespace: "vault".to_owned(),
        identity: "spiffe://test.mesh/ns/vault/sa/keys".to_owned(),
        ..pod("keys", 1)
    };
    let (mut sent, mut received) = (outbound(keys.clone(), true), inbound(pod("web", 1)));
    for flow in [&mut sent.flow, &mut received.flow] {
        flow.service = "vault/keys:80".to_owned();
        flow.backend = "vault/keys:80".to_owned();
        flow.route = "vault/keys#0".to_owned();
        flow.policy = "vault/keys".to_owned();
        flow.operation = "GET /invite/swordfish".to_owned();
        flow.audit = "vault/keys".to_owned();
    }
    let histories = vec![
        reporting(pod("web", 1), 0..10, sent, requests(7)),
        reporting(keys, 0..10, received, requests(7)),
    ];
    let mut scenario = Scenario::at(10, histories);
    scenario.access.traffic = Visibility(visible.iter().map(ToString::to_string).collect());
    scenario.request.set_perspective(perspective);
    scenario
}

#[test]
fn user_sees_only_the_ends_in_visible_namespaces() {
    for perspective in [Perspective::Server, Perspective::Client] {
        let viewing = |visible: &[&str]| calls_to_vault(visible, perspective);
        check(&viewing(&["shop", "vault"]), &["web-1 > keys-1: 7 in 10 s"]);
        check(&viewing(&["shop"]), &["web-1 > Hidden: 7 in 10 s"]);
        check(&viewing(&["vault"]), &["Hidden > keys-1: 7 in 10 s"]);
        check(&viewing(&["mail"]), &[]);
    }
}

#[test]
fn no_dimension_reveals_a_hidden_name() {
    for perspective in [Perspective::Server, Perspective::Client] {
        let mut scenario = calls_to_vault(&["shop"], perspective);
        for dimension in [
            Dimension::Security,
            Dimension::Service,
            Dimension::Route,
            Dimension::Operation,
            Dimension::Authorization,
            Dimension::Error,
        ] {
            scenario.request.push_group_by(dimension);
        }
        let text = format!("{:?}", scenario.run());
        assert!(text.contains("ns/shop/sa/web"), "{text}");
        assert!(!text.contains("vault") && !text.contains("keys"), "{text}");
    }
}

#[test]
fn a_path_needs_the_permission_to_tap_one_end() {
    for (tapped, expected) in [
        ("shop", "GET /invite/swordfish"),
        ("vault", "GET /invite/swordfish"),
        ("mail", ""),
    ] {
        let mut scenario = calls_to_vault(&[], Perspective::Server);
        scenario.access.paths = Visibility(vec![tapped.to_owned()]);
        assert!(!scenario.run().has_hidden_paths);
        scenario.request.push_group_by(Dimension::Operation);
        let response = scenario.run();
        assert_eq!(response.rows[0].flow.as_ref().unwrap().operation, expected);
        assert_eq!(response.has_hidden_paths, expected.is_empty());
    }
}

#[test]
fn selector_cannot_probe_for_a_hidden_name() {
    for (namespace, kind, name) in [
        ("vault", "", ""),
        ("", "", "keys"),
        ("", "Workload", "keys-1"),
        ("", "Deployment", "keys"),
        ("", "Service", "keys"),
        ("vault", "Service", "keys"),
    ] {
        let selector = Some(TrafficSelector {
            namespace: namespace.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
        });
        for perspective in [Perspective::Server, Perspective::Client] {
            for (to, either) in [(selector.clone(), None), (None, selector.clone())] {
                let mut scenario = calls_to_vault(&[], perspective);
                (scenario.request.to, scenario.request.either) = (to, either);
                check(&scenario, &["web-1 > keys-1: 7 in 10 s"]);
                scenario.access.traffic = Visibility(vec!["shop".to_owned()]);
                check(&scenario, &[]);
            }
        }
    }
}
