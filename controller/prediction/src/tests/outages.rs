//! The failures that no policy causes.

use serde_json::json;
use xds_api::maille::v1::{self as api, Outcome};

use super::shop::{allow, cluster, deny_by_default, policy, request, service, site};
use super::{Cluster, as_user_of_shop};
use crate::{Prediction, Proxies, explain};
use controller_model::testing::observe::{pod, source};
use controller_model::{Health, Instance, Kind, Observe};

fn predict(cluster: &Cluster, line: &str) -> Prediction {
    as_user_of_shop(|it| explain(cluster.0.state.mesh(), it, &request(line))).unwrap()
}

/// Replaces both pods of `web`.
fn replace_servers(cluster: &mut Cluster, change: impl Fn(&mut Instance)) {
    let pods = ["web-1", "web-2"].map(|name| {
        let mut pod = pod(name, source(name, 2));
        change(&mut pod);
        pod
    });
    cluster.observe(Observe {
        pods: pods.into(),
        ..Observe::default()
    });
}

/// Returns the step `recent` if three requests of a flow have failed.
fn recent(prediction: Prediction, flow: api::Flow) -> String {
    let row = api::TrafficRow {
        flow: Some(api::Flow {
            operation: "GET /".into(),
            ..flow
        }),
        stats: Some(api::TrafficStats {
            requests: 3,
            failed: 3,
            ..api::TrafficStats::default()
        }),
        ..api::TrafficRow::default()
    };
    let traffic = api::TrafficResponse {
        rows: vec![row],
        ..api::TrafficResponse::default()
    };
    let step = prediction.call.and_then(|it| it.recent_failures(&traffic));
    step.map(|it| it.text).unwrap_or_default()
}

#[test]
fn a_failure_without_a_backend_is_recent_too() {
    let cluster = cluster(&[site(json!({"rules": [{}]}))]);
    for (line, service, route, error) in [
        ("client http://gone/", "shop/gone:80", "", "no_destination"),
        ("client http://10.0.0.1:9/", "", "", "refused"),
        ("client http://pay.example/", "", "", "connect"),
        (
            "outside http://shop.example/",
            "",
            "shop/site#0",
            "invalid_route",
        ),
        ("outside http://other.example/", "", "", "no_route"),
    ] {
        let flow = api::Flow {
            service: service.into(),
            route: route.into(),
            error: error.into(),
            ..api::Flow::default()
        };
        let text = recent(predict(&cluster, line), flow);
        assert!(
            text.ends_with(&format!("3 with `{error}`")),
            "{line}: {text}"
        );
    }
}

#[test]
fn a_first_proxy_that_does_not_run_is_named() {
    let cluster = cluster(&[site(json!({}))]);
    let connected = Proxies::new(vec![api::Proxy {
        node: "shop/client".into(),
        controller: "c1".into(),
        ..api::Proxy::default()
    }]);
    for (line, proxies, expected) in [
        (
            "outside http://shop.example/",
            &connected,
            Some("Gateway shop/edge"),
        ),
        (
            "client http://web/",
            &Proxies::default(),
            Some("Workload shop/client"),
        ),
        ("client http://web/", &connected, None),
    ] {
        let prediction = predict(&cluster, line);
        assert_eq!(prediction.explanation.outcome(), Outcome::Allow);
        let step = prediction.first_proxy.unwrap().outage(proxies);
        assert_eq!(step.map(|it| it.object).as_deref(), expected, "{line}");
    }
}

#[test]
fn the_policies_of_unready_endpoints_are_still_evaluated() {
    for (rule, expected) in [
        (json!({}), Outcome::Allow),
        (json!({"from": [{"namespaces": ["bank"]}]}), Outcome::Deny),
    ] {
        let mut cluster = cluster(&[allow(rule)]);
        replace_servers(&mut cluster, |pod| pod.set_other_ports(Health::Unknown));
        let explanation = predict(&cluster, "client http://web/").explanation;
        let outcomes = (explanation.outcome(), explanation.outcome_if_ready());
        assert_eq!(outcomes, (Outcome::Fail, expected));
    }
    let misspelled = cluster(&[service(json!({"selector": {"app": "wbe"}}))]);
    let explanation = predict(&misspelled, "client http://web/").explanation;
    assert_eq!(explanation.outcome_if_ready(), Outcome::Fail);
}

#[test]
fn an_undeclared_target_port_is_blamed_only_for_a_symptom() {
    let wrong = service(json!({"ports": [{"port": 80, "targetPort": 80}]}));
    let for_8080 = json!({"rules": [{"to": [{"ports": [8080]}]}]});
    let closed = [
        deny_by_default(),
        (Kind::AuthorizationPolicy, "shop/web", for_8080),
    ];
    let of_bank = [policy(
        json!({"rules": [{"from": [{"namespaces": ["bank"]}]}]}),
    )];
    for (declared, objects, is_denial_blamed, is_refusal_blamed) in [
        (&[8080][..], &closed[..], true, true),
        (&[8080], &of_bank, false, true),
        (&[8080], &[], false, true),
        (&[8080, 80], &closed, false, false),
        (&[], &closed, false, false),
    ] {
        let mut cluster = cluster(&[objects, std::slice::from_ref(&wrong)].concat());
        replace_servers(&mut cluster, |pod| pod.unnamed_ports = declared.to_vec());
        let prediction = predict(&cluster, "client http://web/");
        let answer = format!("{:?}", prediction.explanation);
        assert_eq!(answer.contains("targetPort"), is_denial_blamed, "{answer}");
        let flow = api::Flow {
            service: "shop/web:80".into(),
            error: "refused".into(),
            ..api::Flow::default()
        };
        let text = recent(prediction, flow);
        assert_eq!(
            text.contains("`targetPort: 80`"),
            is_refusal_blamed,
            "{text}"
        );
    }
}
