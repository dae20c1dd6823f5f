//! Every name that DNS resolves, or that a command prints, leads to its server.

use serde_json::json;
use xds_api::maille::v1::{Outcome, WhyRequest};

use super::shop::request;
use super::{Cluster, as_user_of_shop};
use crate::client::selector;
use crate::explain;
use controller_model::Kind;

/// Returns a cluster that denies `web-2`, whose pods have the headless Service `db` too.
fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.put_service(json!({"clusterIPs": ["10.96.0.7"]}));
    let headless = json!({"selector": {"app": "web"}, "ports": [{"port": 8080}]});
    cluster.put(Kind::Service, "shop/db", &headless);
    cluster.deny("web-2");
    cluster
}

#[test]
fn a_pod_has_the_names_that_dns_gives_it() {
    let cluster = cluster();
    for (host, expected) in [
        ("web-2.db", Outcome::Deny),
        ("web-1.db", Outcome::Allow),
        ("web-2.db.shop", Outcome::Deny),
        ("web-2.db.shop.svc", Outcome::Deny),
        ("web-2.db.shop.svc.cluster.local.", Outcome::Deny),
        ("web-2.instance.web.shop.mesh", Outcome::Deny),
        ("10-0-0-2.web.shop.svc.cluster.local", Outcome::Deny),
        ("10-0-0-2.shop.pod.cluster.local", Outcome::Deny),
        ("web-9.db", Outcome::Unknown),
        ("client.db.shop", Outcome::Unknown),
        ("web-2.gone.shop.svc.cluster.local", Outcome::Unknown),
        // These leave the mesh.
        ("web-2.com", Outcome::Allow),
        ("web-2.example.shop", Outcome::Allow),
    ] {
        let url = format!("http://{host}:8080/");
        assert_eq!(cluster.outcome(&url), expected, "{host}");
    }
}

#[test]
fn a_server_and_a_client_may_be_named_as_resources() {
    let cluster = cluster();
    for (from, (kind, name), port, expected) in [
        (("", "client"), ("Service", "web"), "", Outcome::Mixed),
        (("", "client"), ("Service", "web"), ":81", Outcome::Fail),
        (("", "client"), ("", "web-2"), "", Outcome::Deny),
        (("", "client"), ("Workload", "web-2"), ":9", Outcome::Allow),
        (("Service", "web"), ("", "web-2"), ":8080", Outcome::Deny),
        (("ServiceAccount", "job"), ("", "web-1"), "", Outcome::Allow),
        (
            ("ServiceAccount", "job@other.mesh"),
            ("", "web-1"),
            "",
            Outcome::Fail,
        ),
    ] {
        let request = WhyRequest {
            from: Some(selector("shop", from.0, from.1)),
            to: Some(selector("shop", kind, name)),
            ..request(&format!("outside http://ignored{port}/"))
        };
        let prediction = as_user_of_shop(|it| explain(cluster.0.state.mesh(), it, &request));
        let outcome = prediction.unwrap().explanation.outcome();
        assert_eq!(outcome, expected, "{request:?}");
    }
}
