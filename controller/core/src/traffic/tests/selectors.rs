//! Every party that a row names can be selected by that name.

use xds_api::maille::v1::TrafficSelector;

use super::*;

#[test]
fn an_identity_an_address_and_a_host_select_their_flows() {
    let outside = |kind: Kind, name: &str, address: &str| Party {
        kind: kind.into(),
        name: name.to_owned(),
        address: address.to_owned(),
        ..Party::default()
    };
    let foreign = Party {
        namespace: "shop".to_owned(),
        identity: "spiffe://east.mesh/ns/shop/sa/web".to_owned(),
        ..outside(Kind::ServiceAccount, "web@east.mesh", "")
    };
    let flows = [
        inbound(pod("web", 1)),
        inbound(foreign),
        inbound(outside(Kind::Address, "", "192.0.2.7")),
        outbound(outside(Kind::Host, "pay.example", ""), false),
    ];
    let histories = flows.map(|series| reporting(pod("api", 1), 0..10, series, requests(7)));
    let mut scenario = Scenario::at(10, histories.into());
    for (namespace, kind, name, expected) in [
        ("shop", "ServiceAccount", "web", "web-1 > api-1"),
        ("shop", "ServiceAccount", "web@test.mesh", "web-1 > api-1"),
        (
            "shop",
            "ServiceAccount",
            "web@east.mesh",
            "web@east.mesh > api-1",
        ),
        ("", "Address", "192.0.2.7", "192.0.2.7 > api-1"),
        ("", "Host", "pay.example", "api-1 > pay.example"),
    ] {
        scenario.request.either = Some(TrafficSelector {
            namespace: namespace.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
        });
        check(&scenario, &[&format!("{expected}: 7 in 10 s")]);
    }
}
