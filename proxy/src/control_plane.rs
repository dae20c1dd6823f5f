//! How the proxy reaches its controllers: which one, over what TLS, and when to try again.

mod backoff;
mod connect;
mod resolve;
mod discovered;

pub use backoff::Backoff;
pub use connect::{ConnectError, DialError, connect, dial};
pub(crate) use connect::{KEEP_ALIVE_INTERVAL, KEEP_ALIVE_LIMIT};
pub(crate) use resolve::looked_up;

use crate::config::HostPort;
use crate::dns_upstream::Resolvers;
use discovered::Told;
use futures_util::future::join_all;
use rand::seq::SliceRandom;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Every controller, asked in an order that each process draws for itself, so that clients spread.
#[derive(Debug, Clone)]
pub struct Controllers {
    all: Arc<[HostPort]>,
    /// Who knows their names; none: the system.
    resolvers: Option<Resolvers>,
    /// What they say themselves, for all clones.
    told: Arc<Told>,
}

impl Controllers {
    /// Those that the configuration or the join token names; there must be one.
    pub fn new(all: Vec<HostPort>) -> Self {
        Self {
            all: all.into(),
            resolvers: None,
            told: Arc::default(),
        }
    }

    /// Has this file keep which controllers there are, as they say, for the next process.
    pub fn kept_in(mut self, file: PathBuf) -> Self {
        self.told = Arc::new(Told::kept_in(file));
        self
    }

    /// Takes in what the controller that was reached at `by` says: where each of them is. Those that were named may all have been replaced since; they
    /// are asked all the same.
    pub fn hear(&self, members: &[String], by: &HostPort) {
        self.told.hear(members, by);
    }

    /// Has these name servers asked for their names, where there are any.
    pub fn known_by(mut self, resolvers: &[SocketAddr]) -> Self {
        self.resolvers = (!resolvers.is_empty()).then(|| Resolvers::given(resolvers.to_vec()));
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
            .all
            .iter()
            .map(|one| resolve::addresses(one, resolvers));
        let found = join_all(found).await;
        let (mut told, reached) = self.told.members();
        // What controllers call themselves may mean nothing here: whoever comes by a load balancer goes on doing so.
        let is_known_here = reached || told.iter().any(|one| self.all.contains(one));
        let (mut order, mut rest) = (Vec::new(), Vec::new());
        for (named, addresses) in self.all.iter().zip(found) {
            match is_known_here && !told.contains(named) {
                true => rest.extend(addresses),
                false => order.extend(addresses),
            }
        }
        told.retain(|one| !self.all.contains(one));
        match is_known_here {
            true => order.extend(told),
            false => rest.extend(told),
        }
        rest.retain(|one| !order.contains(one));
        order.shuffle(&mut rand::rng());
        order.sort_by_key(|one| Some(one) == last);
        rest.shuffle(&mut rand::rng());
        order.append(&mut rest);
        order
    }
}

impl fmt::Display for Controllers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, controller) in self.all.iter().enumerate() {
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

    fn say(controllers: &Controllers, members: &[&str], by: &str) {
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        controllers.hear(&members, &by.parse().unwrap());
    }

    async fn check(controllers: &Controllers, last: &str, expected: [&[&str]; 2]) {
        let last = last.parse().unwrap();
        let order = controllers.shuffled_after(Some(&last)).await;
        let order: Vec<String> = order.iter().map(ToString::to_string).collect();
        let at = order.iter().position(|one| *one == last.to_string());
        let (before, behind) = order.split_at(at.unwrap());
        let sorted = |part: &[String]| {
            let mut part = part.to_vec();
            part.sort();
            part
        };
        assert_eq!([sorted(before), sorted(&behind[1..])], expected);
    }

    #[tokio::test]
    async fn who_follows_one_after_the_other_is_known_to_the_next_process() {
        let directory = tempfile::tempdir().unwrap();
        let start = || {
            let named = vec!["10.0.0.1:4700".parse().unwrap()];
            Controllers::new(named).kept_in(directory.path().join("members"))
        };
        let (first, second, third) = ("10.0.0.1:4700", "10.0.0.2:4700", "10.0.0.3:4700");
        let controllers = start();
        say(&controllers, &[first, second], first);
        check(&controllers, first, [&[second], &[]]).await;
        // A clone hears of it, too. One of an earlier version says nothing.
        say(&controllers.clone(), &[second, third], second);
        say(&controllers, &[], first);
        check(&controllers, second, [&[third], &[first]]).await;
        let stored = || {
            // What the disk had no time for is stored with a later answer.
            say(&controllers, &[second, third], second);
            let next = start();
            let (members, _) = next.told.members();
            members.contains(&third.parse().unwrap()).then_some(next)
        };
        let next = eventually("the members on disk", stored).await;
        check(&next, first, [&[], &[second, third]]).await;
        say(&next, &[second, third], third);
        check(&next, second, [&[third], &[first]]).await;
    }

    #[tokio::test]
    async fn a_load_balancer_is_asked_before_names_that_mean_nothing_here() {
        let balancer = "203.0.113.7:4700";
        let controllers = Controllers::new(vec![balancer.parse().unwrap()]);
        let inside = ["c-0.invalid:4700", "c-1.invalid:4700"];
        say(&controllers, &inside, balancer);
        check(&controllers, balancer, [&[], &inside]).await;
    }
}
