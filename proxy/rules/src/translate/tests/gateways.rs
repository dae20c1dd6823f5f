//! Tests of the translation of a Gateway and its shards, and of the lookups in the result.

use super::*;
use crate::snapshot::{GatewaySnapshot, Shard};
use crate::translate::translate_gateway;
use v1::gateway_listener::Protocol as ProtoProtocol;
use xds_api::gateway::{POLICY_KEY, SHARDS, shard_of};

fn read_gateway<M: Served>(name: &str, message: &M) -> Result<ResourceValue, String> {
    let body = Bytes::from(message.encode_to_vec());
    let translated = translate_gateway(M::TYPE, &Arc::from(name), &body);
    translated.map_err(|invalid| invalid.to_string())
}

fn read_shard(message: &rds::RouteConfiguration) -> Arc<Shard> {
    match read_gateway(&message.name, message).unwrap() {
        ResourceValue::Shard(shard) => shard,
        other => panic!("{other:?}"),
    }
}

#[test]
fn invalid_listeners_are_rejected() {
    let check = |change: fn(&mut v1::GatewayListener), expected: &str| {
        let mut second = gateway_listener("b", "b.test");
        change(&mut second);
        let message = gateway_resource(vec![gateway_listener("a", ""), second]);
        let error = read_gateway(GATEWAY, &message).unwrap_err();
        assert_eq!(error, format!("ports[0].listeners{expected}"));
    };
    check(|it| it.id = "a".into(), "[1].id: \"a\" is used twice");
    check(|it| it.protocol = 0, "[1].protocol: is not set");
    check(|it| it.hostname.clear(), ": must have different hostnames");
    check(
        |it| it.protocol = ProtoProtocol::Https.into(),
        "[1].certificates: is empty",
    );
    check(
        |it| it.protocol = ProtoProtocol::Tcp.into(),
        ": must all be HTTP, or all use TLS",
    );
    check(
        |it| it.hostname = "a.*".into(),
        "[1].hostname: \"a.*\" is not a lower-case hostname with an optional `*.`",
    );
}

#[test]
fn invalid_domains_are_rejected() {
    let check = |domain: &str, expected: &str| {
        let mut message = gateway_shard("http", "a", PORT);
        message.virtual_hosts[0].domains.push(domain.into());
        let error = read_gateway(&message.name, &message).unwrap_err();
        let expected = format!("virtual_hosts[0].domains[1]: {domain:?} {expected}");
        assert_eq!(error, expected);
    };
    check("a", "is not `<listener>/<hostname>`");
    check("http/a", "is listed twice");
    check("http/foobar", "belongs to another shard");
}

#[test]
fn routes_share_equal_policies() {
    let policy = v1::GatewayPolicy {
        default_deny: true,
        ..Default::default()
    };
    let mut message = gateway_shard("http", "a", PORT);
    let routes = &mut message.virtual_hosts[0].routes;
    let mut guarded = routes[0].clone();
    let configs = &mut guarded.typed_per_filter_config;
    configs.insert(POLICY_KEY.into(), any(&policy));
    routes.extend([guarded.clone(), guarded]);
    let shard = read_shard(&message);
    let host = shard.virtual_host("http", "a").unwrap();
    let (first, second) = (host.policy(1).unwrap(), host.policy(2).unwrap());
    assert!(host.policy(0).is_none());
    assert!(first.access.default_deny && Arc::ptr_eq(first, second));
    assert_eq!(shard.clusters.len(), 1);
}

#[test]
fn hosts_are_looked_up_from_most_to_least_specific() {
    let listeners = vec![
        gateway_listener("any", ""),
        gateway_listener("wide", "*.test"),
        gateway_listener("exact", "b.test"),
    ];
    let message = gateway_resource(listeners);
    let ResourceValue::Gateway(gateway) = read_gateway(GATEWAY, &message).unwrap() else {
        panic!("no gateway");
    };
    let mut messages = vec![rds::RouteConfiguration::default(); usize::from(SHARDS)];
    for hostname in ["x.a.test", "*.a.test", "*.test", "*"] {
        let added = gateway_shard("wide", hostname, hostname);
        let message = &mut messages[usize::from(shard_of(hostname))];
        message.name = added.name;
        message.virtual_hosts.extend(added.virtual_hosts);
    }
    let shards = messages.iter().map(read_shard).collect();
    let snapshot = GatewaySnapshot { gateway, shards };
    let check = |host: &str, expected: &str| {
        let listener = snapshot.gateway.port(80).unwrap().listener(host).unwrap();
        let mut visited = vec![listener.id.to_string()];
        snapshot.find_virtual_host(listener, host, |found| {
            visited.push(found.routes.routes[0].name.to_string());
            None::<()>
        });
        assert_eq!(visited.join(" "), expected, "{host}");
    };
    check("X.a.Test.", "wide x.a.test *.a.test *.test *");
    check("y.x.a.test", "wide *.a.test *.test *");
    check("a.test", "wide *.test *");
    check("b.test", "exact");
    check(".test", "any");
    check("", "any");
    check(&format!("{}.test", "a".repeat(300)), "wide *");
}
