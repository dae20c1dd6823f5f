//! Tests of outbound and DNS listener translation.

use super::*;
use xds_api::envoy::config::listener::v3::{FilterChain, FilterChainMatch};

#[test]
fn translates_http_and_opaque_listeners() {
    let ResourceValue::Listener(http) = read("out/a:80", &http_listener("out/a:80", PORT)).unwrap()
    else {
        panic!("no listener");
    };
    assert_eq!(
        (http.protocol, http.routes.as_deref()),
        (Protocol::Http1, Some(PORT))
    );
    assert!(http.opaque.is_none());
    let ResourceValue::Listener(tcp) = read("out/a:80", &tcp_listener("out/a:80", PORT)).unwrap()
    else {
        panic!("no listener");
    };
    assert_eq!((tcp.protocol, tcp.routes.as_deref()), (Protocol::Tcp, None));
    assert_eq!(&*tcp.opaque.as_ref().unwrap().backends[0].cluster, PORT);
    assert_eq!(
        (&*tcp.namespace, &*tcp.service, tcp.port),
        ("shop", "api", 80)
    );
}

#[test]
fn tls_is_routed_by_sni() {
    let with_sni = |names: &[&str], protocol: v1::Protocol| {
        let mut listener = tcp_listener("out/a:80", PORT);
        let names = names.iter().map(|name| (*name).to_owned());
        let condition = FilterChainMatch {
            server_names: names.collect(),
            ..Default::default()
        };
        listener.filter_chains = vec![FilterChain {
            filter_chain_match: Some(condition),
            ..listener.default_filter_chain.take().unwrap()
        }];
        listener.metadata = metadata(&v1::Outbound {
            namespace: "shop".into(),
            service: "api".into(),
            port: 80,
            protocol: protocol as i32,
        });
        listener
    };
    let listener = with_sni(&["a.test", "*.test"], v1::Protocol::Tls);
    let ResourceValue::Listener(found) = read("out/a:80", &listener).unwrap() else {
        panic!("no listener");
    };
    assert!(found.opaque.is_none() && found.routes.is_none());
    assert_eq!(found.sni_routes[0].names.len(), 2);
    assert_eq!(&*found.sni_routes[0].backends.backends[0].cluster, PORT);
    assert_rejected(
        "out/a:80",
        &with_sni(&[], v1::Protocol::Tls),
        "filter_chains[0].filter_chain_match.server_names: is empty",
    );
    assert_rejected(
        "out/a:80",
        &with_sni(&["a.test"], v1::Protocol::Detect),
        "filter_chains: can match server names only on a TLS-only listener",
    );
}

#[test]
fn filter_chains_must_match_the_protocol() {
    let check = |change: fn(&mut Listener), expected: &str| {
        let mut listener = http_listener("out/a:80", PORT);
        change(&mut listener);
        assert_rejected("out/a:80", &listener, expected);
    };
    check(
        |proto| proto.filter_chains.clear(),
        "filter_chains: does not match the protocol Http1",
    );
    check(
        |proto| proto.default_filter_chain = tcp_listener("", PORT).default_filter_chain,
        "default_filter_chain: does not match the protocol Http1",
    );
    check(
        |proto| proto.filter_chains.push(proto.filter_chains[0].clone()),
        "filter_chains: must have at most one entry",
    );
    check(
        |proto| proto.filter_chains[0].filters.clear(),
        "filter_chains[0].filters: must have exactly one entry",
    );
    check(
        |proto| proto.filter_chains = vec![tcp_listener("", PORT).default_filter_chain.unwrap()],
        "filter_chains[0].filters[0].typed_config: has type \"type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy\", expected HttpConnectionManager",
    );
    check(
        |proto| proto.metadata = None,
        "metadata.typed_filter_metadata.maille.v1: is missing",
    );
    check(
        |proto| proto.metadata = metadata(&v1::Host::default()),
        "metadata.typed_filter_metadata.maille.v1: has type \"type.googleapis.com/maille.v1.Host\", expected Outbound",
    );
    check(
        |proto| {
            let entries = &mut proto.metadata.as_mut().unwrap().typed_filter_metadata;
            entries.insert("envoy.lb".into(), any(&v1::Host::default()));
        },
        "metadata.typed_filter_metadata.envoy.lb: is not supported",
    );
    check(
        |proto| {
            let outbound = v1::Outbound {
                namespace: "shop".into(),
                service: "api".into(),
                port: 80,
                protocol: 99,
            };
            proto.metadata = metadata(&outbound);
        },
        "protocol: unknown value 99",
    );
}

#[test]
fn a_host_has_addresses() {
    let ResourceValue::Host(found) =
        read("host/api.shop", &host(&["240.0.0.1", "fd00::1"])).unwrap()
    else {
        panic!("no host");
    };
    assert_eq!(found.addresses.len(), 2);
    assert_rejected(
        "host/api.shop",
        &host(&["x"]),
        "addresses[0]: \"x\" is not a valid IP address",
    );
}
