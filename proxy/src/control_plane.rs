//! How the proxy reaches its controllers: which one, over what TLS, and when to try again.

mod backoff;
mod connect;
mod resolve;
mod discovered;

pub use backoff::Backoff;
pub use connect::{ChannelError, SocketError, connect, dial};
pub(crate) use connect::{KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT};
pub(crate) use resolve::system_lookup;

use crate::config::HostPort;
use crate::dns_upstream::DnsUpstreams;
use discovered::DiscoveredControllers;
use futures_util::future::join_all;
use rand::seq::SliceRandom;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Every controller, asked in an order that each process draws for itself, so that clients spread.
#[derive(Debug, Clone)]
pub struct Controllers {
    configured: Arc<[HostPort]>,
    /// Who knows their names; none: the system.
    resolvers: Option<DnsUpstreams>,
    /// What they say themselves, for all clones.
    discovered: Arc<DiscoveredControllers>,
}

impl Controllers {
    /// Those that the configuration or the join token names; there must be one.
    pub fn new(configured: Vec<HostPort>) -> Self {
        Self {
            configured: configured.into(),
            resolvers: None,
            discovered: Arc::default(),
        }
    }

    /// Has this file keep which controllers there are, as they say, for the next process.
    pub fn persisted_in(mut self, file: PathBuf) -> Self {
        self.discovered = Arc::new(DiscoveredControllers::load(file));
        self
    }

    /// Takes in what the controller that was reached at `by` says: where each of them is. Those that were named may all have been replaced since; they
    /// are asked all the same.
    pub fn update(&self, members: &[String], via: &HostPort) {
        self.discovered.update(members, via);
    }

    /// Has these name servers asked for their names, where there are any.
    pub fn with_resolvers(mut self, resolvers: &[SocketAddr]) -> Self {
        self.resolvers =
            (!resolvers.is_empty()).then(|| DnsUpstreams::from_addresses(resolvers.to_vec()));
        self
    }

    /// All of them in a fresh random order. Names are looked up each time: on Kubernetes one name is all controllers.
    pub async fn shuffled(&self) -> Vec<HostPort> {
        self.shuffled_after(None).await
    }

    /// The same with one behind the others: it has just ended a connection, because it stops or has too many. At the end come those that are likely
    /// not there, or not reachable from here.
    pub async fn shuffled_after(&self, last: Option<&HostPort>) -> Vec<HostPort> {
        let resolvers = self.resolvers.as_ref();
        let found = self
            .configured
            .iter()
            .map(|addr| resolve::addresses(addr, resolvers));
        let found = join_all(found).await;
        let (mut discovered, reached) = self.discovered.members();
        // What controllers call themselves may mean nothing here: whoever comes by a load balancer goes on doing so.
        let is_routable = reached || discovered.iter().any(|addr| self.configured.contains(addr));
        let (mut order, mut fallback) = (Vec::new(), Vec::new());
        for (seed, addresses) in self.configured.iter().zip(found) {
            match is_routable && !discovered.contains(seed) {
                true => fallback.extend(addresses),
                false => order.extend(addresses),
            }
        }
        discovered.retain(|addr| !self.configured.contains(addr));
        match is_routable {
            true => order.extend(discovered),
            false => fallback.extend(discovered),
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
    use crate::fakes::eventually;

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
        // A clone hears of it, too. One of an earlier version says nothing.
        announce(&controllers.clone(), &[second, third], second);
        announce(&controllers, &[], first);
        check(&controllers, second, [&[third], &[first]]).await;
        let stored = || {
            // What the disk had no time for is stored with a later answer.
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
