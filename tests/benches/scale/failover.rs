//! Kills the leader under churn, and checks how soon xDS clients lose the pods that are deleted
//! before, during and after the election. The second time, the API server forgets its history too.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::simulation::{SimulatedFleet, SimulatedPod};

use crate::testbed::Testbed;

/// The longest time from a pod's deletion until no client has it as an endpoint.
const GOAL: Duration = Duration::from_secs(3);
/// The time that the API server spends on a list of pods, as a real one does for a large cluster.
const LIST_TIME: Duration = Duration::from_secs(10);
/// The clients whose endpoints are examined. A third of them must also find another controller.
const OBSERVERS: usize = 30;
/// Deletions start this long before the kill.
const LEAD_TIME: Duration = Duration::from_secs(1);
/// Far beyond the time that a list takes.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Whether the API server still has the events since the old leader's last version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum History {
    Retained,
    Forgotten,
}

/// A deleted pod that was an endpoint of some observers.
struct Deletion {
    pod: SimulatedPod,
    at: Instant,
    /// The time until no observer had it, rounded up to a round of churn.
    took: Option<Duration>,
}

struct Probe<'a> {
    testbed: &'a mut Testbed,
    observers: SimulatedFleet,
    /// The slots whose pods may be deleted next.
    slots: Vec<u32>,
    deletions: Vec<Deletion>,
}

/// Runs both failovers, and fails if either misses the goal.
pub(crate) async fn measure(testbed: &mut Testbed) -> anyhow::Result<()> {
    testbed.api.set_pod_list_time(LIST_TIME);
    let mut probe = Probe::start(testbed).await?;
    let mut missed = 0;
    for history in [History::Retained, History::Forgotten] {
        missed += probe.fail_over(history).await?;
    }
    ensure!(missed == 0, "{missed} deletions took longer than {GOAL:?}");
    Ok(())
}

impl<'a> Probe<'a> {
    async fn start(testbed: &'a mut Testbed) -> anyhow::Result<Self> {
        let own_slots = testbed.idle_slots(OBSERVERS);
        ensure!(own_slots.len() == OBSERVERS, "too few pods lack a proxy");
        let mut observers = testbed.new_fleet().retaining_endpoints();
        for slot in &own_slots {
            observers.start(testbed.api.pod(*slot));
        }
        let started = Instant::now();
        while observers.take_observations().starting > 0 {
            ensure!(started.elapsed() < TIMEOUT, "the observers do not start");
            testbed.churn().await?;
        }
        let mut slots = observers.subscribed_slots();
        slots.retain(|slot| !own_slots.contains(slot));
        Ok(Self {
            testbed,
            observers,
            slots,
            deletions: Vec::new(),
        })
    }

    /// Kills and replaces the leader. Returns the number of deletions that have missed the goal.
    async fn fail_over(&mut self, history: History) -> anyhow::Result<usize> {
        let leader = self.testbed.leader().await?;
        self.delete_for(LEAD_TIME).await?;
        let lists = self.testbed.api.pod_lists();
        self.delete_next()?;
        let killed_at = Instant::now();
        self.testbed.cluster.kill(leader).await?;
        if history == History::Forgotten {
            // The old leader cannot have seen this deletion, so its version expires.
            self.delete_next()?;
            self.testbed.api.forget_history();
        }

        while self.testbed.api.pod_lists() == lists {
            ensure!(killed_at.elapsed() < TIMEOUT, "no list of pods has ended");
            self.delete_next()?;
            self.churn().await?;
        }
        let listed_after = killed_at.elapsed();
        // The leader still compares the list with its state, and commits the repairs.
        self.delete_for(GOAL).await?;
        while self.deletions.iter().any(|it| it.took.is_none()) {
            ensure!(killed_at.elapsed() < TIMEOUT, "deleted pods stay endpoints");
            self.churn().await?;
        }

        println!("  the leader is killed; history {history:?}; listed after {listed_after:.1?}");
        let missed = report(&std::mem::take(&mut self.deletions), killed_at, history);
        self.testbed.restore_controller(leader).await?;
        Ok(missed)
    }

    /// Deletes one pod in each round of churn.
    async fn delete_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        while started.elapsed() < duration {
            self.delete_next()?;
            self.churn().await?;
        }
        Ok(())
    }

    /// Deletes a pod that an observer has. The churn may have just replaced some.
    fn delete_next(&mut self) -> anyhow::Result<()> {
        loop {
            let slot = self.slots.pop().context("no observed pod is left")?;
            let pod = self.testbed.api.pod(slot);
            if self.observers.has_endpoint(pod) {
                self.testbed.replace(slot);
                self.deletions.push(Deletion {
                    pod,
                    at: Instant::now(),
                    took: None,
                });
                return Ok(());
            }
        }
    }

    async fn churn(&mut self) -> anyhow::Result<()> {
        self.testbed.churn().await?;
        for deletion in self.deletions.iter_mut().filter(|it| it.took.is_none()) {
            if !self.observers.has_endpoint(deletion.pod) {
                deletion.took = Some(deletion.at.elapsed());
            }
        }
        Ok(())
    }
}

/// Prints the slowest deletion of each period, and returns the number that have missed the goal.
fn report(deletions: &[Deletion], killed_at: Instant, history: History) -> usize {
    let (before, rest) = deletions.split_at(deletions.partition_point(|it| it.at <= killed_at));
    let (during, after) = rest.split_at(rest.partition_point(|it| it.at < killed_at + GOAL));
    // Only the list can repair what happened before the new leader's watch has started.
    let is_retained = history == History::Retained;
    let periods = [
        ("before the kill", before, is_retained),
        ("in the 3 s after it", during, is_retained),
        ("later", after, true),
    ];
    let mut missed = 0;
    for (period, deletions, has_goal) in periods {
        let times = || deletions.iter().filter_map(|it| it.took);
        let goal = if has_goal {
            missed += times().filter(|time| *time > GOAL).count();
            format!("goal: {GOAL:?}")
        } else {
            "may wait for the list".to_owned()
        };
        println!(
            "    {} pods deleted {period} were endpoints for at most {:.1?} ({goal})",
            deletions.len(),
            times().max().unwrap_or_default()
        );
    }
    missed
}
