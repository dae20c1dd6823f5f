//! The churn of the simulated cluster's pods. Some have a sidecar that follows the configuration,
//! and the others are Jobs, which last for one round.

use std::net::SocketAddr;

use maille_tests::simulation::{SimulatedApiServer, SimulatedFleet, SimulatedJobs, Topology};
use maille_tests::wait;

use crate::sites::{SURVIVOR, Sites, TIMEOUT, TOPOLOGY};

/// The first slots, whose sidecars subscribe to each other's Services.
const SUBSCRIBERS: Topology = Topology {
    pods: 200,
    ..TOPOLOGY
};
/// Those that are replaced in each round. None lives as long as its certificate.
pub(crate) const REPLACED_SUBSCRIBERS: u32 = 20;
pub(crate) const JOBS: u32 = TOPOLOGY.pods - SUBSCRIBERS.pods;
/// The survivor always has the same number of sidecars, because each costs 0.1% of its heap.
pub(crate) const SURVIVOR_SIDECARS: u32 = SUBSCRIBERS.pods / 2;

pub(crate) struct PodChurn {
    /// The sidecars of the survivor, and those that fail over between the other controllers.
    fleets: [SimulatedFleet; 2],
    jobs: SimulatedJobs,
    next_slot: u32,
    /// The updates with new endpoints that the sidecars have ACKed.
    pub(crate) acks: usize,
}

impl PodChurn {
    pub(crate) fn start(sites: &Sites) -> anyhow::Result<Self> {
        let controllers = sites.east.cluster.controllers.iter();
        let mut others: Vec<SocketAddr> = controllers.map(|it| it.address("xds")).collect();
        let survivor = others.remove(SURVIVOR);
        let mut churn = Self {
            fleets: [&[survivor][..], &others].map(|it| SimulatedFleet::new(SUBSCRIBERS, it)),
            jobs: SimulatedJobs::new(survivor)?,
            next_slot: 0,
            acks: 0,
        };
        for slot in 0..SUBSCRIBERS.pods {
            churn.fleet_of(slot).start(sites.api.pod(slot));
        }
        Ok(churn)
    }

    /// Runs the Jobs, replaces them and some other pods, and waits for the new sidecars.
    pub(crate) async fn run_round(&mut self, api: &SimulatedApiServer) -> anyhow::Result<()> {
        let job_slots = SUBSCRIBERS.pods..TOPOLOGY.pods;
        let jobs = Vec::from_iter(job_slots.clone().map(|slot| api.pod(slot)));
        self.jobs.run(&jobs).await?;
        for slot in job_slots {
            api.replace(slot);
        }
        for _ in 0..REPLACED_SUBSCRIBERS {
            let slot = self.next_slot;
            self.next_slot = (slot + 1) % SUBSCRIBERS.pods;
            self.fleet_of(slot).start(api.replace(slot));
        }
        for fleet in &self.fleets {
            wait::until("every sidecar has endpoints", TIMEOUT, async || {
                let seen = fleet.take_observations();
                self.acks += seen.ack_millis.len();
                let problem = format_args!("{} have none; {:?}", seen.starting, seen.errors);
                wait::ensure(seen.starting == 0, problem)
            })
            .await?;
        }
        Ok(())
    }

    fn fleet_of(&mut self, slot: u32) -> &mut SimulatedFleet {
        &mut self.fleets[slot as usize % 2]
    }
}
