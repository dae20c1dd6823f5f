//! Golden tests of every native resource kind: readable dumps, and versions that pin the bytes.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;

use prost::{Message, Name as MessageName};
use xds_api::envoy::config::cluster::v3::Cluster;
use xds_api::envoy::config::core::v3::Metadata;
use xds_api::envoy::config::endpoint::v3::ClusterLoadAssignment;
use xds_api::envoy::config::endpoint::v3::lb_endpoint::HostIdentifier;
use xds_api::envoy::config::listener::v3::{FilterChain, Listener, filter};
use xds_api::envoy::config::route::v3::RouteConfiguration;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::TcpProxy;
use xds_api::envoy::extensions::transport_sockets::tls::v3::Secret;
use xds_api::maille::v1;

use super::*;
use controller_model::testing::{TestLog, instance, puts};
use controller_model::{Command, Name};

mod pods;
mod audit;
mod conditions;

/// Returns the manifests of a sample mesh that uses every feature.
pub(crate) fn sample_text() -> String {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/translate/native/tests/sample.yaml"
    );
    std::fs::read_to_string(path).unwrap()
}

/// Returns the sample mesh with its sidecars registered.
pub(crate) fn sample() -> TestLog {
    sample_at(xds_api::node::LEVEL)
}

pub(crate) fn sample_at(level: u32) -> TestLog {
    let mut log = TestLog::at_level(level);
    log.run(puts(&sample_text())).into_result().unwrap();
    for (name, address, health, locality) in [
        ("web-1", "10.0.0.1", 1, "eu/a"),
        // Only a host that has been healthy is served as unhealthy.
        ("web-2", "10.0.0.2", 1, "eu/b"),
        ("web-2", "10.0.0.2", 2, "eu/b"),
        ("web-3", "10.0.0.3", 0, "eu/b"),
    ] {
        let mut sidecar = instance(name, 1);
        sidecar.name = Name::new("shop", name);
        sidecar.addresses = vec![address.to_owned(), "fd00::7".to_owned()];
        sidecar.locality = locality.to_owned();
        sidecar.identity = "spiffe://test.mesh/ns/shop/sa/web".to_owned();
        sidecar.ports[0].health = health;
        log.run(Command::Register(sidecar)).into_result().unwrap();
    }
    log
}

fn body(log: &TestLog, kind: TypeUrl, name: &str) -> Option<bytes::Bytes> {
    let found = translate(log.state.mesh(), kind, &name.into(), None)?;
    assert_eq!(&**found.resource.name(), name);
    Some(found.resource.body().clone())
}

/// Removes and decodes the `maille.v1` metadata message.
fn take_metadata<M: MessageName + Default>(metadata: &mut Option<Metadata>) -> M {
    let mut entries = metadata.take().unwrap().typed_filter_metadata;
    assert_eq!(entries.len(), 1);
    let any = entries.remove("maille.v1").unwrap();
    assert_eq!(any.type_url, M::type_url());
    M::decode(any.value).unwrap()
}

fn chain(chain: FilterChain) -> String {
    let [filter] = &chain.filters[..] else {
        panic!("{chain:?}")
    };
    let Some(filter::ConfigType::TypedConfig(any)) = &filter.config_type else {
        panic!("{filter:?}")
    };
    if any.type_url == TcpProxy::type_url() {
        return format!(
            "{} {:#?}",
            filter.name,
            TcpProxy::decode(any.value.clone()).unwrap()
        );
    }
    assert_eq!(any.type_url, HttpConnectionManager::type_url());
    format!(
        "{} {:#?}",
        filter.name,
        HttpConnectionManager::decode(any.value.clone()).unwrap()
    )
}

fn listener<M: MessageName + Default + std::fmt::Debug>(log: &TestLog, name: &str) -> String {
    let mut listener = Listener::decode(body(log, TypeUrl::Listener, name).unwrap()).unwrap();
    let mut text = format!(
        "{}\n{:#?}\n",
        listener.name,
        take_metadata::<M>(&mut listener.metadata)
    );
    for item in listener.filter_chains {
        writeln!(text, "chain: {}", chain(item)).unwrap();
    }
    if let Some(item) = listener.default_filter_chain {
        writeln!(text, "default chain: {}", chain(item)).unwrap();
    }
    text
}

#[test]
fn listeners() {
    let log = sample();
    insta::assert_snapshot!("inbound", listener::<v1::Inbound>(&log, "in/shop/web-1"));
    insta::assert_snapshot!(
        "inbound_described",
        listener::<v1::Inbound>(&log, "in/shop/legacy")
    );
    insta::assert_snapshot!("host", listener::<v1::Host>(&log, "host/web.shop"));
    insta::assert_snapshot!(
        "outbound_http",
        listener::<v1::Outbound>(&log, "out/web.shop:80")
    );
    insta::assert_snapshot!(
        "outbound_detected",
        listener::<v1::Outbound>(&log, "out/web.shop:81")
    );
    insta::assert_snapshot!(
        "outbound_tcp",
        listener::<v1::Outbound>(&log, "out/db.shop:5432")
    );
    let vip = log
        .state
        .mesh()
        .vips()
        .get(&Name::new("shop", "db"))
        .unwrap()
        .v6;
    let at_address = listener::<v1::Outbound>(&log, &format!("out/[{vip}]:5432"));
    let by_name = listener::<v1::Outbound>(&log, "out/db.shop:5432");
    assert_eq!(
        at_address.split_once('\n').unwrap().1,
        by_name.split_once('\n').unwrap().1
    );
}

#[test]
fn routes() {
    let log = sample();
    let routes = |name: &str| {
        let decoded =
            RouteConfiguration::decode(body(&log, TypeUrl::Route, name).unwrap()).unwrap();
        format!("{decoded:#?}")
    };
    insta::assert_snapshot!("routes", routes("shop/web:80"));
    insta::assert_snapshot!("routes_default", routes("shop/api:80"));
}

#[test]
fn clusters() {
    let log = sample();
    let cluster = |name: &str| {
        let mut decoded = Cluster::decode(body(&log, TypeUrl::Cluster, name).unwrap()).unwrap();
        let destination = take_metadata::<v1::Destination>(&mut decoded.metadata);
        format!("{decoded:#?}\n{destination:#?}")
    };
    insta::assert_snapshot!("cluster_default", cluster("shop/web:81"));
    insta::assert_snapshot!("cluster_policy", cluster("shop/web:80"));
}

#[test]
fn endpoints() {
    let log = sample();
    let mut text = String::new();
    for name in ["shop/web:80", "shop/db:5432", "shop/api:80"] {
        let bytes = body(&log, TypeUrl::Endpoints, name).unwrap();
        let decoded = ClusterLoadAssignment::decode(bytes).unwrap();
        writeln!(text, "{}", decoded.cluster_name).unwrap();
        for group in decoded.endpoints {
            writeln!(text, "  {:?}", group.locality).unwrap();
            for mut item in group.lb_endpoints {
                let extra = take_metadata::<v1::EndpointExtra>(&mut item.metadata);
                let Some(HostIdentifier::Endpoint(host)) = item.host_identifier else {
                    panic!()
                };
                writeln!(
                    text,
                    "    {:?} health {} {extra:?}",
                    host.address, item.health_status
                )
                .unwrap();
            }
        }
    }
    insta::assert_snapshot!("endpoints", text);
}

#[test]
fn roots() {
    let mut log = sample();
    assert!(body(&log, TypeUrl::Secret, "roots/test.mesh").is_none());
    log.run(Command::SetTrust(controller_model::command::SetTrust {
        roots: vec![controller_model::Root {
            certificate: vec![7; 100].into(),
            ..Default::default()
        }],
        ..Default::default()
    }))
    .into_result()
    .unwrap();
    let decoded = Secret::decode(body(&log, TypeUrl::Secret, "roots/test.mesh").unwrap()).unwrap();
    insta::assert_snapshot!("roots", format!("{decoded:#?}"));
    assert!(body(&log, TypeUrl::Secret, "roots/other.mesh").is_none());
}

#[test]
fn unknown_names_have_no_resource() {
    let log = sample();
    let check = |kind, name: &str| assert!(body(&log, kind, name).is_none(), "{name}");
    for name in [
        "in/shop/nope",
        "host/nope.shop",
        "host/web.nope",
        "out/web.shop:82",
        "out/240.9.9.9:80",
        "x",
    ] {
        check(TypeUrl::Listener, name);
    }
    for kind in [TypeUrl::Route, TypeUrl::Cluster, TypeUrl::Endpoints] {
        for name in ["shop/web:82", "shop/nope:80", "nope/web:80", "web", ""] {
            check(kind, name);
        }
    }
    check(TypeUrl::Route, "shop/db:5432");
}

/// Changing a level 5 resource would resend it to every client during an upgrade.
#[test]
fn level_5_bytes_are_stable() {
    let log = sample_at(5);
    let cache = crate::cache::ResourceCache::new(&log.state);
    let published = cache.published();
    let mut text = String::new();
    for kind in TypeUrl::ALL {
        for name in crate::hashes::all_names(&published.mesh, kind) {
            if let Some(found) = translate(&published.mesh, kind, &name, None) {
                writeln!(text, "{} {name} {}", kind.short(), found.resource.version()).unwrap();
            }
        }
    }
    insta::assert_snapshot!("level_5", text);
}
