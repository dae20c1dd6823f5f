//! Builders for the resources of the Gateway `shop/edge`.

use super::{metadata, prefix, route, to_cluster};
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::envoy::config::route::v3::{self as rds, RouteConfiguration};
use xds_api::gateway::{shard_name, shard_of};
use xds_api::maille::v1;

pub const GATEWAY: &str = "gateway/shop/edge";

/// Builds an HTTP listener.
pub fn gateway_listener(id: &str, hostname: &str) -> v1::GatewayListener {
    v1::GatewayListener {
        id: id.into(),
        protocol: v1::gateway_listener::Protocol::Http.into(),
        hostname: hostname.into(),
        ..Default::default()
    }
}

/// Builds the Gateway, with listeners on port 80.
pub fn gateway_resource(listeners: Vec<v1::GatewayListener>) -> Listener {
    let gateway = v1::Gateway {
        namespace: "shop".into(),
        name: "edge".into(),
        ports: vec![v1::GatewayPort {
            port: 80,
            listeners,
            client_validation: None,
        }],
        edge: Some(v1::GatewayEdge {
            max_connections: 10,
            max_connections_per_client: 10,
            header_timeout_millis: 1_000,
            body_timeout_millis: 1_000,
            idle_timeout_millis: 1_000,
            ..Default::default()
        }),
        ..Default::default()
    };
    Listener {
        name: GATEWAY.into(),
        metadata: metadata(&gateway),
        ..Default::default()
    }
}

/// Builds the shard of `hostname`, with one route that is named after its cluster.
pub fn gateway_shard(listener: &str, hostname: &str, cluster: &str) -> RouteConfiguration {
    let mut rule = route(prefix("/"), rds::route::Action::Route(to_cluster(cluster)));
    rule.name = cluster.into();
    RouteConfiguration {
        name: shard_name("shop", "edge", shard_of(hostname)),
        virtual_hosts: vec![rds::VirtualHost {
            name: hostname.into(),
            domains: vec![format!("{listener}/{hostname}")],
            routes: vec![rule],
        }],
    }
}
