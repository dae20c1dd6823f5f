//! Merges the xDS stream of an agent into that of the Envoy or gRPC application beside it.
//!
//! An agent has its own stream, for DNS and trust roots. To the user, the two are one proxy.

use std::collections::BTreeMap;

use xds_api::generated::maille::v1 as api;
use xds_api::node::NATIVE_AGENT;

/// Returns one entry for each proxy. An agent's lag or rejection counts as its proxy's.
pub(in crate::commands) fn merge_streams(streams: Vec<api::Proxy>) -> Vec<api::Proxy> {
    let absorb = |proxy: &mut api::Proxy, agent: api::Proxy| {
        proxy.clean_through = proxy.clean_through.min(agent.clean_through);
        proxy.behind_seconds = proxy.behind_seconds.max(agent.behind_seconds);
        proxy.older_level = proxy.older_level.max(agent.older_level);
        proxy.resources += agent.resources;
        proxy.resource_bytes += agent.resource_bytes;
        if proxy.last_nack.is_empty() && !agent.last_nack.is_empty() {
            proxy.last_nack = format!("{} (in its agent)", agent.last_nack);
        }
    };
    merge(streams, |one| (&*one.node, &*one.kind), absorb)
}

/// Returns one entry for each proxy that a change would reach, with the resources of both streams.
pub(in crate::commands) fn merge_previews(
    clients: Vec<api::PreviewedClient>,
) -> Vec<api::PreviewedClient> {
    let absorb = |proxy: &mut api::PreviewedClient, agent: api::PreviewedClient| {
        proxy.resources.extend(agent.resources);
        proxy.resources.sort_unstable();
        proxy.resources.dedup();
    };
    let mut merged = Vec::<api::PreviewedClient>::new();
    for client in merge(clients, |one| (&*one.node, &*one.kind), absorb) {
        match merged.last_mut() {
            // An agent may also have opened a stream in its client's name.
            Some(last)
                if client.kind != NATIVE_AGENT
                    && last.node == client.node
                    && last.kind == client.kind =>
            {
                absorb(last, client);
            }
            _ => merged.push(client),
        }
    }
    merged
}

/// Returns the entries sorted by node. `node_and_kind` identifies an entry.
fn merge<T>(
    entries: Vec<T>,
    node_and_kind: fn(&T) -> (&str, &str),
    absorb: impl Fn(&mut T, T),
) -> Vec<T> {
    let mut by_node = BTreeMap::<String, Vec<T>>::new();
    for entry in entries {
        let node = node_and_kind(&entry).0.to_owned();
        by_node.entry(node).or_default().push(entry);
    }
    let mut merged = Vec::new();
    for entries in by_node.into_values() {
        let is_native = |entry: &T| node_and_kind(entry).1 == NATIVE_AGENT;
        let (native, mut others): (Vec<T>, Vec<T>) = entries.into_iter().partition(is_native);
        match others.last_mut() {
            Some(proxy) => native.into_iter().for_each(|agent| absorb(proxy, agent)),
            None => merged.extend(native),
        }
        merged.extend(others);
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_is_merged_into_its_proxy_without_hiding_its_problems() {
        let stream = |node: &str, kind: &str| api::Proxy {
            node: node.to_owned(),
            kind: kind.to_owned(),
            clean_through: 9,
            ..Default::default()
        };
        let agent = api::Proxy {
            clean_through: 7,
            behind_seconds: 40,
            last_nack: "LDS: bad".to_owned(),
            ..stream("a/envoy", NATIVE_AGENT)
        };
        let native = stream("a/native", NATIVE_AGENT);
        let streams = vec![agent.clone(), stream("a/envoy", "envoy"), native.clone()];
        let envoy = api::Proxy {
            kind: "envoy".to_owned(),
            last_nack: "LDS: bad (in its agent)".to_owned(),
            ..agent
        };
        assert_eq!(merge_streams(streams), [envoy, native]);
    }

    #[test]
    fn a_proxy_is_previewed_once_with_the_resources_of_all_its_streams() {
        let stream = |node: &str, kind: &str, resources: &[u32]| api::PreviewedClient {
            node: node.to_owned(),
            kind: kind.to_owned(),
            resources: resources.to_vec(),
            ..Default::default()
        };
        let streams = vec![
            stream("a/one", "envoy", &[1, 2]),
            stream("a/two", "envoy", &[1]),
            stream("a/one", NATIVE_AGENT, &[0]),
            stream("a/one", "envoy", &[2, 3]),
        ];
        let expected = [
            stream("a/one", "envoy", &[0, 1, 2, 3]),
            stream("a/two", "envoy", &[1]),
        ];
        assert_eq!(merge_previews(streams), expected);
    }
}
