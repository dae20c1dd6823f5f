//! The two kinds of client: the real balancer, and the oracle.

use crate::balance::tests::{balancer, cluster, n_endpoints};
use crate::balance::{Balancer, EndpointLease, EndpointState};
use proxy_rules::snapshot::Balancing;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::time::Instant;

pub(super) enum Client {
    /// Plain round-robin, which shares no code with the balancer.
    Direct(VecDeque<usize>),
    Meshed(Balancing, Box<Balancer<()>>),
}

impl Client {
    pub(super) fn new(balancing: Option<&Balancing>, replicas: usize, rng: &mut SmallRng) -> Self {
        let Some(balancing) = balancing else {
            let mut order = Vec::from_iter(0..replicas);
            order.shuffle(rng);
            return Self::Direct(order.into());
        };
        let balancer = balancer(balancing.clone(), n_endpoints(replicas as u16));
        Self::Meshed(balancing.clone(), Box::new(balancer))
    }

    pub(super) fn scale(&mut self, count: usize, now: Instant) {
        match self {
            Self::Direct(order) => {
                order.retain(|replica| *replica < count);
                order.extend(order.len()..count);
            }
            Self::Meshed(balancing, balancer) => {
                let cluster = Arc::new(cluster(balancing.clone()));
                balancer.refresh(&cluster, &n_endpoints(count as u16), now, |_| ());
            }
        }
    }

    /// Returns the replica for a request, and the lease that reports to the balancer.
    pub(super) fn pick(
        &mut self,
        now: Instant,
        tried: &[Arc<EndpointState<()>>],
        rng: &mut SmallRng,
    ) -> (usize, Option<EndpointLease<()>>) {
        match self {
            Self::Direct(order) => {
                order.rotate_left(1);
                (order[0], None)
            }
            Self::Meshed(_, balancer) => {
                let lease = balancer.pick(now, 0, tried, rng).unwrap();
                let port = lease.state.endpoint.address.port();
                (usize::from(port) - 1, Some(lease))
            }
        }
    }
}
