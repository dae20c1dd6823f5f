//! `in/…` aside: ports and hosts.

use super::*;
use xds_api::envoy::config::listener::v3::{FilterChain, FilterChainMatch};

#[test]
fn http_and_opaque_ports_are_told_apart() {
    let Value::Listener(http) = read("out/a:80", &http_listener("out/a:80", PORT)).unwrap() else {
        panic!("no listener");
    };
    assert_eq!(
        (http.protocol, http.routes.as_deref()),
        (Protocol::Http1, Some(PORT))
    );
    assert!(http.opaque.is_none());
    let Value::Listener(tcp) = read("out/a:80", &tcp_listener("out/a:80", PORT)).unwrap() else {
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
fn tls_goes_by_the_names_that_it_asks_for() {
    let named = |names: &[&str], protocol: v1::Protocol| {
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
    let listener = named(&["a.test", "*.test"], v1::Protocol::Tls);
    let Value::Listener(found) = read("out/a:80", &listener).unwrap() else {
        panic!("no listener");
    };
    assert!(found.opaque.is_none() && found.routes.is_none());
    assert_eq!(found.named[0].names.len(), 2);
    assert_eq!(&*found.named[0].backends.backends[0].cluster, PORT);
    refuse(
        "out/a:80",
        &named(&[], v1::Protocol::Tls),
        "filter_chains[0].filter_chain_match.server_names: is empty",
    );
    refuse(
        "out/a:80",
        &named(&["a.test"], v1::Protocol::Detect),
        "filter_chains: can match server names only on a TLS-only listener",
    );
}

#[test]
fn chains_that_do_not_fit_the_protocol_are_refused() {
    let check = |change: fn(&mut Listener), expected: &str| {
        let mut listener = http_listener("out/a:80", PORT);
        change(&mut listener);
        refuse("out/a:80", &listener, expected);
    };
    check(
        |one| one.filter_chains.clear(),
        "filter_chains: does not match the protocol Http1",
    );
    check(
        |one| one.default_filter_chain = tcp_listener("", PORT).default_filter_chain,
        "default_filter_chain: does not match the protocol Http1",
    );
    check(
        |one| one.filter_chains.push(one.filter_chains[0].clone()),
        "filter_chains: must have at most one entry",
    );
    check(
        |one| one.filter_chains[0].filters.clear(),
        "filter_chains[0].filters: must have exactly one entry",
    );
    check(
        |one| one.filter_chains = vec![tcp_listener("", PORT).default_filter_chain.unwrap()],
        "filter_chains[0].filters[0].typed_config: has type \"type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy\", expected HttpConnectionManager",
    );
    check(
        |one| one.metadata = None,
        "metadata.typed_filter_metadata.maille.v1: is missing",
    );
    check(
        |one| one.metadata = metadata(&v1::Host::default()),
        "metadata.typed_filter_metadata.maille.v1: has type \"type.googleapis.com/maille.v1.Host\", expected Outbound",
    );
    check(
        |one| {
            let all = &mut one.metadata.as_mut().unwrap().typed_filter_metadata;
            all.insert("envoy.lb".into(), any(&v1::Host::default()));
        },
        "metadata.typed_filter_metadata.envoy.lb: is not supported",
    );
    check(
        |one| {
            let outbound = v1::Outbound {
                namespace: "shop".into(),
                service: "api".into(),
                port: 80,
                protocol: 99,
            };
            one.metadata = metadata(&outbound);
        },
        "protocol: unknown value 99",
    );
}

#[test]
fn a_host_has_addresses() {
    let Value::Host(found) = read("host/api.shop", &host(&["240.0.0.1", "fd00::1"])).unwrap()
    else {
        panic!("no host");
    };
    assert_eq!(found.addresses.len(), 2);
    refuse(
        "host/api.shop",
        &host(&["x"]),
        "addresses[0]: \"x\" is not a valid IP address",
    );
}
