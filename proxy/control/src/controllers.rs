//! The control plane client: controller selection and TLS connections.

mod connect;
mod resolve;
mod discovered;

pub use connect::{CONNECT_TIMEOUT, connect_within};
pub use connect::{ChannelError, SocketError, call_with_timeout, connect, dial, urgent};
pub use connect::{KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT};
pub use resolve::system_lookup;

use discovered::DiscoveredControllers;
use futures_util::future::join_all;
use proxy_core::config::HostPort;
use proxy_core::util::dns_client::DnsUpstreams;
use rand::seq::SliceRandom;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The known controllers. Each process tries them in its own random order, which spreads the load.
#[derive(Debug, Clone)]
pub struct Controllers {
    configured: Arc<[HostPort]>,
    /// The DNS servers for controller names. If `None`, the system resolver is used.
    resolvers: Option<DnsUpstreams>,
    /// The members that controllers have reported. Shared between clones.
    discovered: Arc<DiscoveredControllers>,
}

impl Controllers {
    /// Creates the set from the configuration or the join token. `configured` must not be empty.
    pub fn new(configured: Vec<HostPort>) -> Self {
        Self {
            configured: configured.into(),
            resolvers: None,
            discovered: Arc::default(),
        }
    }

    /// Persists the discovered controllers in `file`, for the next process.
    pub fn persisted_in(mut self, file: PathBuf) -> Self {
        self.discovered = Arc::new(DiscoveredControllers::load(file));
        self
    }

    /// Records the member addresses reported by the controller reached at `via`. Configured
    /// controllers are still tried, even if all have been replaced.
    pub(crate) fn update(&self, members: &[String], via: &HostPort) {
        self.discovered.update(members, via);
    }

    /// Resolves controller names with these DNS servers, if there are any.
    pub fn with_resolvers(mut self, resolvers: &[SocketAddr]) -> Self {
        self.resolvers =
            (!resolvers.is_empty()).then(|| DnsUpstreams::from_addresses(resolvers.to_vec()));
        self
    }

    /// Returns all controllers in a new random order. Resolves names each time, because on
    /// Kubernetes one name covers all controllers.
    pub async fn shuffled(&self) -> Vec<HostPort> {
        self.shuffled_after(None).await
    }

    /// Like `shuffled`, but puts `last` after the others, as it just closed a connection to shut
    /// down or shed load. Controllers that are probably gone or unreachable come at the very end.
    pub async fn shuffled_after(&self, last: Option<&HostPort>) -> Vec<HostPort> {
        let resolvers = self.resolvers.as_ref();
        let seeds = self.configured.iter();
        let found = join_all(seeds.map(|addr| resolve::addresses(addr, resolvers))).await;
        let (mut discovered, reached) = self.discovered.members();
        // Reported addresses may be unroutable from here, so a client behind a load balancer keeps
        // using it.
        let is_routable = reached || discovered.iter().any(|addr| self.configured.contains(addr));
        let (mut order, mut fallback) = (Vec::new(), Vec::new());
        for (seed, addresses) in self.configured.iter().zip(found) {
            if is_routable && !discovered.contains(seed) {
                fallback.extend(addresses);
            } else {
                order.extend(addresses);
            }
        }
        discovered.retain(|addr| !self.configured.contains(addr));
        if is_routable {
            order.extend(discovered);
        } else {
            fallback.extend(discovered);
        }
        fallback.retain(|addr| !order.contains(addr));
        order.shuffle(&mut rand::rng());
        order.sort_by_key(|addr| Some(addr) == last);
        fallback.shuffle(&mut rand::rng());
        order.append(&mut fallback);
        order
    }
}

impl fmt::Display for Controllers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, controller) in self.configured.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(out, "{comma}{controller}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::eventually;

    fn announce(controllers: &Controllers, members: &[&str], via: &str) {
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        controllers.update(&members, &via.parse().unwrap());
    }

    async fn check(controllers: &Controllers, last: &str, expected: [&[&str]; 2]) {
        let last = last.parse().unwrap();
        let order = controllers.shuffled_after(Some(&last)).await;
        let order: Vec<String> = order.iter().map(ToString::to_string).collect();
        let index = order.iter().position(|addr| *addr == last.to_string());
        let (before, after) = order.split_at(index.unwrap());
        let sorted = |part: &[String]| {
            let mut part = part.to_vec();
            part.sort();
            part
        };
        assert_eq!([sorted(before), sorted(&after[1..])], expected);
    }

    #[tokio::test]
    async fn replacement_controllers_are_known_to_the_next_process() {
        let directory = tempfile::tempdir().unwrap();
        let start = || {
            let seed = vec!["10.0.0.1:4700".parse().unwrap()];
            Controllers::new(seed).persisted_in(directory.path().join("members"))
        };
        let (first, second, third) = ("10.0.0.1:4700", "10.0.0.2:4700", "10.0.0.3:4700");
        let controllers = start();
        announce(&controllers, &[first, second], first);
        check(&controllers, first, [&[second], &[]]).await;
        // Clones share updates. A controller in a pod reports no members.
        announce(&controllers.clone(), &[second, third], second);
        announce(&controllers, &[], first);
        check(&controllers, second, [&[third], &[first]]).await;
        let stored = || {
            // An update skipped during a write is saved with a later one.
            announce(&controllers, &[second, third], second);
            let next = start();
            let (members, _) = next.discovered.members();
            members.contains(&third.parse().unwrap()).then_some(next)
        };
        let next = eventually("the members on disk", stored).await;
        check(&next, first, [&[], &[second, third]]).await;
        announce(&next, &[second, third], third);
        check(&next, second, [&[third], &[first]]).await;
    }

    #[tokio::test]
    async fn load_balancer_is_tried_before_unroutable_member_names() {
        let balancer = "203.0.113.7:4700";
        let controllers = Controllers::new(vec![balancer.parse().unwrap()]);
        let internal = ["c-0.invalid:4700", "c-1.invalid:4700"];
        announce(&controllers, &internal, balancer);
        check(&controllers, balancer, [&[], &internal]).await;
    }
}
