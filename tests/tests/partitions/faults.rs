//! The cluster under test, and the faults that are injected into it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::{self, BOOTSTRAP_TIMEOUT, TRUST_DOMAIN};
use maille_tests::process::Process;
use maille_tests::{tier, wait};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;
use xds_api::maille::v1::{StatusRequest, StatusResponse};

use crate::clients::connect;
use crate::network::{Network, PEER_PORT, address};

const SIZE: usize = 3;
/// How long a fault lasts, in milliseconds: longer than an election.
const FAULT_MILLIS: std::ops::Range<u64> = 1_500..3_500;
/// How long each phase of a flapping partition lasts: around the election timeout.
const FLAP_MILLIS: std::ops::Range<u64> = 100..700;
const FLAPS: usize = 4;
/// The leader is the victim this often, because its faults are the dangerous ones.
const LEADER_SHARE: f64 = 0.6;

/// What happens to one controller, the victim.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    /// It is partitioned from both others.
    Isolate,
    /// It is partitioned from one other, and the third reaches both.
    Bridge,
    /// It sends packets but receives none.
    LoseIncoming,
    /// It can call the others, but they cannot call it.
    OneWayOut,
    /// The others can call it, but it cannot call them.
    OneWayIn,
    /// It is isolated and reconnected several times.
    Flap,
    /// `kill -9` and a restart.
    Kill,
    /// SIGSTOP and SIGCONT.
    Pause,
}

impl Fault {
    /// Every fault once, in random order.
    pub(crate) fn shuffled(random: &mut StdRng) -> [Fault; 8] {
        let mut all = [
            Fault::Isolate,
            Fault::Bridge,
            Fault::LoseIncoming,
            Fault::OneWayOut,
            Fault::OneWayIn,
            Fault::Flap,
            Fault::Kill,
            Fault::Pause,
        ];
        all.shuffle(random);
        all
    }
}

/// Three controllers, each on a host of its own.
pub(crate) struct Testbed {
    controllers: Vec<Process>,
    network: Network,
    directory: TempDir,
}

impl Testbed {
    /// Starts the cluster. Skips the test and returns `None` without the required privileges.
    pub(crate) async fn start() -> anyhow::Result<Option<Testbed>> {
        let probe = ["--net", "iptables", "-S"];
        let probe = Command::new("unshare").args(probe).output();
        if !probe.is_ok_and(|output| output.status.success()) {
            tier::skip("network namespaces and iptables need root");
            return Ok(None);
        }
        let directory = tempfile::tempdir()?;
        cluster::init(directory.path(), &[], &[]).await?;
        let mut testbed = Testbed {
            controllers: Vec::new(),
            network: Network::new(SIZE, directory.path()).await?,
            directory,
        };
        for index in 0..SIZE {
            let controller = testbed.start_controller(index)?;
            testbed.controllers.push(controller);
        }
        testbed.converged().await?;
        Ok(Some(testbed))
    }

    fn start_controller(&self, index: usize) -> anyhow::Result<Process> {
        let (name, directory) = (format!("c{index}"), self.directory.path());
        let peer = |host| format!("{}:{PEER_PORT}", address(host));
        let endpoint = |port| format!("{}:{port}", address(index));
        let config = json!({
            "name": name,
            "dataDir": directory.join(&name),
            "adminSocket": self.sockets()[index],
            "secrets": directory.join("secrets"),
            "trustDomain": TRUST_DOMAIN,
            "listen": {"xds": endpoint(4700), "peers": peer(index), "admin": endpoint(4702)},
            "peers": (0..SIZE).map(peer).collect::<Vec<_>>(),
            "bootstrapExpect": SIZE,
            // Small, so that a controller that returns often needs a snapshot.
            "snapshotEvery": 200,
        });
        let file = directory.join(format!("{name}.yaml"));
        std::fs::write(&file, config.to_string())?;
        let arguments: [PathBuf; 5] = [
            self.network.hosts[index].nsenter_option().into(),
            Binaries::get().controller(),
            "run".into(),
            "--config".into(),
            file,
        ];
        Process::start(&name, directory, Path::new("nsenter"), &arguments)
    }

    /// The admin socket of each controller.
    pub(crate) fn sockets(&self) -> Vec<PathBuf> {
        let socket = |index| self.directory.path().join(format!("c{index}.sock"));
        (0..SIZE).map(socket).collect()
    }

    /// Waits until all controllers follow one leader and have applied the same mesh. Returns the
    /// leader's index.
    pub(crate) async fn converged(&mut self) -> anyhow::Result<usize> {
        let status = async |socket: PathBuf| -> anyhow::Result<StatusResponse> {
            let mut client = connect(&socket).await?;
            Ok(client.status(StatusRequest {}).await?.into_inner())
        };
        wait::until("the cluster converges", BOOTSTRAP_TIMEOUT, async || {
            self.controllers
                .iter_mut()
                .try_for_each(Process::ensure_alive)?;
            let statuses = try_join_all(self.sockets().into_iter().map(status)).await?;
            let agrees = |other: &StatusResponse| {
                (&other.leader, &other.mesh_hash) == (&statuses[0].leader, &statuses[0].mesh_hash)
                    && !other.sealed
            };
            ensure!(statuses.iter().all(agrees), "{statuses:?}");
            let is_leader = |controller: &Process| controller.name() == statuses[0].leader;
            self.controllers
                .iter()
                .position(is_leader)
                .context("no leader")
        })
        .await
    }

    /// Partitions a follower from the others permanently.
    pub(crate) async fn isolate_follower(&mut self) -> anyhow::Result<()> {
        let leader = self.converged().await?;
        let follower = (leader + 1) % SIZE;
        self.network.separate(follower, leader).await?;
        self.network.separate(follower, (leader + 2) % SIZE).await
    }

    /// Injects a fault, lets it last, and ends it. The cluster must have recovered from the last.
    pub(crate) async fn inject(&mut self, fault: Fault, random: &mut StdRng) -> anyhow::Result<()> {
        let leader = self.converged().await?;
        let victim = (leader + usize::from(!random.random_bool(LEADER_SHARE))) % SIZE;
        let others = [(victim + 1) % SIZE, (victim + 2) % SIZE];
        let duration = Duration::from_millis(random.random_range(FAULT_MILLIS));
        eprintln!("{fault:?}: c{victim}, while c{leader} is the leader");
        match fault {
            Fault::Kill => {
                self.controllers.remove(victim).kill().await?;
                sleep(duration).await;
                let restarted = self.start_controller(victim)?;
                self.controllers.insert(victim, restarted);
            }
            Fault::Pause => {
                self.controllers[victim].signal(Signal::STOP)?;
                sleep(duration).await;
                self.controllers[victim].signal(Signal::CONT)?;
            }
            Fault::Flap => {
                for _ in 0..FLAPS {
                    let mut phase = || Duration::from_millis(random.random_range(FLAP_MILLIS));
                    self.partition(fault, victim, &others, phase()).await?;
                    sleep(phase()).await;
                }
            }
            // A follower loses its link to the leader, the leader its link to a follower.
            Fault::Bridge => {
                self.partition(fault, victim, &others[1..], duration)
                    .await?
            }
            _ => self.partition(fault, victim, &others, duration).await?,
        }
        Ok(())
    }

    async fn partition(
        &self,
        fault: Fault,
        victim: usize,
        others: &[usize],
        duration: Duration,
    ) -> anyhow::Result<()> {
        for &other in others {
            match fault {
                Fault::LoseIncoming => self.network.drop_packets(other, victim).await?,
                Fault::OneWayOut => self.network.drop_calls(other, victim).await?,
                Fault::OneWayIn => self.network.drop_calls(victim, other).await?,
                _ => self.network.separate(victim, other).await?,
            }
        }
        sleep(duration).await;
        self.network.heal().await
    }
}
