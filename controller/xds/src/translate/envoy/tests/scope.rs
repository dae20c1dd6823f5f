//! Tests of an Envoy with a scope.

use super::*;
use controller_model::testing::observe::{k8s_service, pod, source};
use controller_model::{MeshMode, Observe};

/// Returns the outbound listener of a scoped Envoy in a cluster with this many Services.
fn outbound_listener(level: u32, services: u32) -> Listener {
    let service = |number: u32| {
        let name = format!("app-{number}");
        // An odd factor spreads the numbers over 10.96.0.0/16 without repeating an address.
        let [.., high, low] = (number * 40_503).to_be_bytes();
        k8s_service(&name, &format!("10.96.{high}.{low}"), source(&name, 1))
    };
    let client = Instance {
        mesh: MeshMode::Envoy as i32,
        envoy: envoy("client").envoy,
        scope: "shop/app-1".into(),
        ..pod("client", source("client", 1))
    };
    let mut log = TestLog::at_level(level);
    let observed = log.run(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        objects: (1..=services).map(service).collect(),
        pods: vec![client],
        ..Observe::default()
    }));
    assert_eq!(observed.skipped, 0);
    let name = ListenerName::Outbound(Name::new("shop", "client")).resource();
    decode_resource(&log, TypeUrl::Listener, &name)
}

fn refused(listener: &Listener) -> Vec<String> {
    let condition = listener.filter_chains[1].filter_chain_match.as_ref();
    let ranges = condition.unwrap().prefix_ranges.iter();
    ranges.map(|range| range.address_prefix.clone()).collect()
}

#[test]
fn services_outside_the_scope_do_not_update_the_outbound_listener() {
    let listener = outbound_listener(6, 100);
    assert_eq!(refused(&listener)[2..], ["10.96.0.0"]);
    assert_eq!(outbound_listener(6, 160), listener);
    assert_eq!(refused(&outbound_listener(5, 100))[2..].len(), 100);
}
