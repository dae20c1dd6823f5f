//! Statically configured Envoy sidecars: one worker each, mTLS, and separate HTTP/1, HTTP/2 and TCP
//! listeners.

use std::net::SocketAddr;
use std::path::Path;

use maille_tests::binaries::Binaries;
use serde_json::{Value, json};

use crate::certificates::{self, IDENTITY};
use crate::comparison::envoy::{self, extension};
use crate::comparison::policy::RoutePolicy;
use crate::pair::{Addresses, Hop, ProxyPair};

/// Starts a client's sidecar, and a server's in front of each backend.
pub(crate) fn start(
    name: &'static str,
    multiplexes: bool,
    directory: &Path,
    backends: &[Addresses],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<ProxyPair> {
    let entry = Addresses::free();
    let mut pair = ProxyPair::new(name, entry);
    for (index, hop) in Hop::between(entry, backends, multiplexes)
        .iter()
        .enumerate()
    {
        let (mut listeners, mut clusters) = (Vec::new(), Vec::new());
        for (name, listen, upstreams) in hop.protocols() {
            let mut chain = json!({"filters": [filter(name, hop, policy)]});
            let mut cluster = cluster(name, hop, &upstreams);
            let mesh_side = if hop.is_client {
                &mut cluster
            } else {
                &mut chain
            };
            mesh_side["transport_socket"] =
                certificates::envoy_socket(directory, hop.is_client, hop.has_http2_link(name));
            let address = envoy::address(listen);
            listeners.push(json!({"name": name, "address": address, "filter_chains": [chain]}));
            clusters.push(cluster);
        }
        let bootstrap = json!({"static_resources": {"listeners": listeners, "clusters": clusters}});
        let file = directory.join(format!("{name}-{index}.json"));
        std::fs::write(&file, bootstrap.to_string())?;
        let (file, mut arguments) = (file.to_string_lossy(), envoy::OPTIONS.to_vec());
        arguments.push(&file);
        pair.spawn(&Binaries::get().envoy(), &arguments)?;
    }
    Ok(pair)
}

fn filter(name: &str, hop: &Hop, policy: Option<&RoutePolicy>) -> Value {
    let config = if name == "tcp" {
        let kind = extension("filters.network.tcp_proxy.v3.TcpProxy");
        json!({"@type": kind, "stat_prefix": name, "cluster": name})
    } else if hop.is_client {
        envoy::connection_manager(name, Vec::new(), policy.is_some())
    } else {
        let client = json!({"authenticated": {"principal_name": {"exact": IDENTITY}}});
        envoy::connection_manager(name, envoy::policy_filters(policy, &client), false)
    };
    json!({"name": name, "typed_config": config})
}

fn cluster(name: &str, hop: &Hop, upstreams: &[SocketAddr]) -> Value {
    let mut cluster = envoy::cluster(name, upstreams);
    if name == "grpc" || (hop.is_client && hop.has_http2_link(name)) {
        let kind = "upstreams.http.v3.HttpProtocolOptions";
        cluster["typed_extension_protocol_options"][format!("envoy.extensions.{kind}")] = json!({
            "@type": extension(kind), "explicit_http_config": {"http2_protocol_options": {}},
        });
    }
    cluster
}
