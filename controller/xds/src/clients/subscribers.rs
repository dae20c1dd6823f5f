//! The Services that a lagging or disconnected client may still route to.
//!
//! A handover waits only for those clients. Whenever that is uncertain, a client counts as one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use xds_api::maille::v1::Subscribers;
use xds_api::node::NATIVE_AGENT;
use xds_api::type_url::TypeUrl;

use super::{ClientRegistry, StreamRecord};
use crate::interest::Interest;
use controller_model::peering::imported_name;
use controller_model::{Mesh, Name};

/// The number of closed streams from which those of departed workloads are dropped. Each takes
/// several kilobytes.
const MIN_PRUNED: usize = 16;

/// Longer than a handover waits for a stopped host.
const RETENTION: Duration = Duration::from_secs(600);

/// The resources that a client has, as of a mesh index.
#[derive(Debug)]
struct Subscription {
    interest: Arc<Interest>,
    acked_index: u64,
}

impl Subscription {
    fn new(record: &StreamRecord) -> Self {
        let progress = record.progress();
        Self {
            interest: Arc::clone(&progress.acked_interest),
            acked_index: progress.clean_through,
        }
    }

    /// Returns whether the client may have the servers of some Services as endpoints. Another
    /// Service of their namespace may have led to them too, if it or they have changed since.
    fn may_reach(&self, mesh: &Mesh, services: &[Name]) -> bool {
        let Interest::Resources(resources) = &*self.interest else {
            return true;
        };
        let mut endpoints = resources
            .iter()
            .filter(|(kind, _)| *kind == TypeUrl::Endpoints);
        endpoints.any(|(_, resource)| {
            let Some(name) = resource
                .rsplit_once(':')
                .and_then(|(name, _port)| parse_name(name))
            else {
                return true;
            };
            if services
                .iter()
                .all(|service| service.namespace != name.namespace)
            {
                return false;
            }
            // This finds no deleted Service, and no single pod of a headless one.
            let name = imported_name(&name).unwrap_or(name);
            let changed_at = mesh
                .services()
                .get(&name)
                .map_or(u64::MAX, |entry| entry.changed_at);
            services.contains(&name)
                || changed_at.max(mesh.former_servers_changed_at(&name.namespace))
                    > self.acked_index
        })
    }
}

fn parse_name(text: &str) -> Option<Name> {
    text.split_once('/')
        .map(|(namespace, name)| Name::new(namespace, name))
}

/// The last closed stream of each node. An Envoy and its native agent each have one.
#[derive(Debug, Default)]
pub(super) struct ClosedStreams {
    streams: BTreeMap<(String, bool), (Subscription, Instant)>,
    /// The number that the last pruning left.
    retained: usize,
}

impl ClosedStreams {
    pub(super) fn insert(&mut self, record: &StreamRecord) {
        self.streams
            .insert(key(record), (Subscription::new(record), Instant::now()));
    }

    /// Drops the stream that a new one succeeds.
    pub(super) fn remove(&mut self, record: &StreamRecord) {
        self.streams.remove(&key(record));
    }

    /// Drops the streams of departed workloads, whenever the number of streams has doubled.
    pub(super) fn prune(&mut self, mesh: &Mesh) {
        if self.streams.len() < MIN_PRUNED.max(2 * self.retained) {
            return;
        }
        self.streams.retain(|(node, _), (_, closed_at)| {
            let Some(name) = parse_name(node) else {
                return false;
            };
            // A stopped host may return with its cached routes, but a deleted pod cannot.
            let may_return = mesh.accepts_host(&name) && closed_at.elapsed() < RETENTION;
            may_return || mesh.instance(&name).is_some()
        });
        self.retained = self.streams.len();
    }
}

fn key(record: &StreamRecord) -> (String, bool) {
    (
        record.client.node.clone(),
        record.client.agent == NATIVE_AGENT,
    )
}

impl ClientRegistry {
    /// Returns which of some nodes may have the endpoints of some Services.
    pub(crate) fn subscribers(
        &self,
        mesh: &Mesh,
        nodes: &BTreeSet<String>,
        services: &[String],
    ) -> Subscribers {
        let services = Vec::from_iter(services.iter().filter_map(|service| parse_name(service)));
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut found = Subscribers {
            uptime_millis: millis(self.started_at.elapsed()),
            ..Subscribers::default()
        };
        let mut add = |node: &String, subscription: &Subscription, age: Duration| {
            if subscription.may_reach(mesh, &services) {
                found.subscribed.push(node.clone());
            } else {
                found
                    .unsubscribed
                    .entry(node.clone())
                    .or_insert(millis(age));
            }
        };
        for record in self.records_of(nodes) {
            add(
                &record.client.node,
                &Subscription::new(&record),
                Duration::ZERO,
            );
        }
        for ((node, _), (subscription, closed_at)) in &self.closed.lock().streams {
            if nodes.contains(node) {
                add(node, subscription, closed_at.elapsed());
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_model::Command;
    use controller_model::testing::observe::shop;
    use controller_model::testing::{TestLog, service};

    #[test]
    fn closed_streams_of_deleted_pods_are_dropped_at_once() {
        let mut log = TestLog::new();
        log.run(Command::Observe(shop(1)));
        let deleted = (0..MIN_PRUNED).map(|number| format!("shop/deleted-{number}"));
        let retained = ["default/stopped-host", "shop/web-1"];
        let mut closed = ClosedStreams::default();
        for node in deleted.chain(retained.map(str::to_owned)) {
            let subscription = Subscription {
                interest: Arc::new(Interest::Everything),
                acked_index: 0,
            };
            let stream = (subscription, Instant::now());
            closed.streams.insert((node, true), stream);
        }
        closed.prune(log.state.mesh());
        let nodes = Vec::from_iter(closed.streams.keys().map(|(node, _)| node.as_str()));
        assert_eq!(nodes, retained);
    }

    #[test]
    fn a_client_is_unrelated_only_if_its_services_cannot_have_led_to_the_servers() {
        let mut log = TestLog::new();
        let acked_index = log.put(&(service("api") + &service("other"))).index;
        log.put(&service("changed"));
        for (resource, expected) in [
            ("default/api:80", true),
            ("default/changed:80", true),
            ("default/deleted:80", true),
            ("default/10.0.0.7:80", true),
            ("default/other:80", false),
            ("desk/api:80", false),
        ] {
            let interest = Arc::new(Interest::Resources(vec![(
                TypeUrl::Endpoints,
                resource.into(),
            )]));
            let subscription = Subscription {
                interest,
                acked_index,
            };
            assert_eq!(
                subscription.may_reach(log.state.mesh(), &[Name::new("default", "api")]),
                expected,
                "{resource}"
            );
        }
    }
}
