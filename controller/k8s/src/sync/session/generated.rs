//! Generated sequences of pod events, elections and expired versions, against the whole sync task
//! and the replicated state machine.
//!
//! `POD_SEED` sets the seed of the first sequence, and `POD_SEQUENCES` their number. A seed repeats
//! the steps, while their timing varies a little.

#![allow(clippy::unwrap_used)]

mod api_server;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, DefaultHasher, Hasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::tests::syncer_with;
use api_server::{Cluster, LOCALITY, MockApiServer, MockPod};
use controller_core::consensus::testing::FakeConsensus;
use controller_core::consensus::{Consensus, ConsensusError};
use controller_model::k8s_sync::POD_CHECKPOINT_LEVEL;
use controller_model::{Command, Instance, MeshMode, State};

const SEQUENCES: u64 = 24;
/// A sequence mostly waits for the timers of the sync task.
const CONCURRENT_SEQUENCES: usize = 8;
const TERMS: u64 = 8;
const MAX_STEPS_PER_TERM: u64 = 40;
/// Enough for a list that trips the guard against mass deletion.
const NAMES: u64 = 16;
const TIMEOUT: Duration = Duration::from_secs(60);
const UNLIMITED: usize = usize::MAX;

/// One sequence and its history.
struct Sequence {
    seed: u64,
    random: DefaultHasher,
    api: MockApiServer,
    log: Arc<FakeConsensus>,
    has_checkpoints: bool,
    /// Whether the API server forgets its history now and then.
    has_expiries: bool,
    /// For each UID, the last log entry before the pod terminated or was deleted.
    ended_after: BTreeMap<String, u64>,
    created_pods: u64,
    steps: Vec<String>,
}

impl Sequence {
    fn new(seed: u64) -> Self {
        let mut random = DefaultHasher::new();
        random.write_u64(seed);
        let has_checkpoints = !seed.is_multiple_of(7);
        Self {
            seed,
            random,
            api: MockApiServer::default(),
            log: FakeConsensus::at_level(POD_CHECKPOINT_LEVEL - u32::from(!has_checkpoints)),
            has_checkpoints,
            has_expiries: seed.is_multiple_of(2),
            ended_after: BTreeMap::new(),
            created_pods: 0,
            steps: Vec::new(),
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.write_u8(0);
        self.random.finish() % limit
    }

    #[track_caller]
    fn ensure(&self, condition: bool, message: impl FnOnce() -> String) {
        let steps = || self.steps.join("\n");
        assert!(
            condition,
            "{}\nPOD_SEED={}: {}",
            steps(),
            self.seed,
            message()
        );
    }

    async fn run(mut self) {
        (0..NAMES).for_each(|number| self.create(&format!("web-{number}")));
        for term in 1..=TERMS {
            self.steps.push(format!("term {term}"));
            self.log.fail_with(None);
            self.api.change(|cluster| {
                cluster.permitted_events = 0;
                cluster.permitted_pages = 0;
                cluster.permits_policies = false;
                cluster.permits_nodes = false;
                cluster.watched_from = None;
            });
            let syncer = syncer_with(self.api.client(), &self.log);
            tokio::select! {
                () = Box::pin(syncer.run_term(term)) => panic!("the sync loop exited"),
                () = self.run_term(term) => {}
            }
        }
        self.check_log();
    }

    async fn run_term(&mut self, term: u64) {
        if term == 1 {
            self.converge(UNLIMITED).await;
            if self.has_checkpoints {
                let has_checkpoint = |state: &State| state.pod_checkpoint().is_some();
                self.wait_for("a checkpoint", has_checkpoint).await;
            }
        }
        for _ in 0..self.below(MAX_STEPS_PER_TERM) {
            self.step();
            // The leader gets no time, too little for a second batch, or enough.
            let millis = [0, 0, 1, 7][self.below(4) as usize];
            if millis > 0 {
                tokio::time::sleep(Duration::from_millis(millis)).await;
            }
        }
        if self.has_checkpoints && self.below(4) == 0 {
            self.check_without_list().await;
        }
        if term == TERMS {
            self.converge(UNLIMITED).await;
        }
    }

    fn step(&mut self) {
        // Most changes concern a few names, so that they overtake each other.
        let names = [3, 3, NAMES][self.below(3) as usize];
        let name = format!("web-{}", self.below(names));
        let count = 1 + self.below(5) as usize;
        let step = match self.below(100) {
            0..14 => {
                self.create(&name);
                "replace"
            }
            14..22 => {
                self.end(&name, Cluster::delete);
                "delete"
            }
            22..25 => {
                self.end(&name, Cluster::terminate);
                "terminate"
            }
            25..35 => {
                self.edit(&name, |pod| pod.is_ready = !pod.is_ready);
                "flip the readiness"
            }
            35..40 => {
                self.edit(&name, |pod| pod.label = format!("app-{count}"));
                "relabel"
            }
            40..62 => {
                self.api.change(|it| it.permitted_events = count);
                "send events"
            }
            62..77 => {
                self.api.change(|it| it.permitted_pages = count);
                "send pages"
            }
            77..81 => {
                self.api.change(Cluster::add_bookmark);
                "bookmark"
            }
            81..84 => {
                self.api.change(|it| it.permits_policies = true);
                "send policies"
            }
            84..87 => {
                self.api.change(|it| it.permits_nodes = true);
                "send nodes"
            }
            87 => {
                let error = ConsensusError::Unavailable("no majority".to_owned());
                self.log.fail_with(Some(error));
                "fail proposals"
            }
            88 => {
                (0..NAMES).for_each(|number| self.end(&format!("web-{number}"), Cluster::delete));
                self.create(&name);
                "delete all others"
            }
            89..93 if self.has_expiries => {
                self.api.change(Cluster::forget_history);
                "forget the history"
            }
            _ => {
                self.api.change(Cluster::change_other_kind);
                "change another kind"
            }
        };
        self.steps.push(format!("  {step} ({name}, {count})"));
    }

    /// Creates a pod, and first deletes any other with its name.
    fn create(&mut self, name: &str) {
        self.end(name, Cluster::delete);
        self.created_pods += 1;
        let pod = MockPod {
            uid: format!("uid-{}", self.created_pods),
            is_meshed: self.below(2) == 0,
            is_ready: true,
            label: "app".to_owned(),
        };
        self.api.change(|cluster| cluster.put(name, pod));
    }

    fn edit(&self, name: &str, edit: impl FnOnce(&mut MockPod)) {
        self.api.change(|cluster| {
            if let Some(mut pod) = cluster.live.get(name).cloned() {
                edit(&mut pod);
                cluster.put(name, pod);
            }
        });
    }

    fn end(&mut self, name: &str, end: fn(&mut Cluster, &str)) {
        if let Some(pod) = self.api.0.borrow().live.get(name) {
            let entry = self.log.current().log_index();
            self.ended_after.insert(pod.uid.clone(), entry);
        }
        self.api.change(|cluster| end(cluster, name));
    }

    /// Checks that the watch alone keeps the mesh current, while no page of a list arrives.
    async fn check_without_list(&mut self) {
        self.steps.push("  send everything but pages".to_owned());
        if !self.has_expiries {
            return self.converge(0).await;
        }
        // Lost events need the list, but a later deletion does not, nor does it need the policies.
        self.log.fail_with(None);
        self.api.change(|cluster| {
            cluster.permitted_events = UNLIMITED;
            cluster.permitted_pages = 0;
        });
        let watched = tokio::time::timeout(TIMEOUT, self.api.wait_for(Cluster::is_watched)).await;
        self.ensure(watched.is_ok(), || "the leader does not watch".to_owned());
        let live = self.api.0.borrow().live.clone();
        for name in live.keys().take(2) {
            self.end(name, Cluster::delete);
            let is_deleted = |state: &State| !mesh_pods(state).contains_key(name);
            self.wait_for("a later deletion", is_deleted).await;
        }
    }

    /// Permits everything else and `pages` pages, and waits until the mesh equals a fresh list.
    async fn converge(&self, pages: usize) {
        self.log.fail_with(None);
        let expected = self.api.change(|cluster| {
            cluster.add_bookmark();
            cluster.permitted_events = UNLIMITED;
            cluster.permitted_pages = pages;
            cluster.permits_policies = true;
            cluster.permits_nodes = true;
            cluster.live.clone()
        });
        let is_equal = |state: &State| {
            let mut pods = state.mesh().instances().values();
            mesh_pods(state) == expected && pods.all(|it| it.instance.locality == LOCALITY)
        };
        self.wait_for(&format!("{expected:?}"), is_equal).await;
    }

    async fn wait_for(&self, what: &str, condition: impl Fn(&State) -> bool) {
        let mut states = self.log.state();
        let waiting = tokio::time::timeout(TIMEOUT, states.wait_for(|state| condition(state)));
        let is_met = waiting.await.is_ok();
        let actual = mesh_pods(&self.log.current());
        self.ensure(is_met, || format!("expected {what}\nfound {actual:?}"));
    }

    /// Checks that no log entry has removed a live pod, or taken a pod back in time.
    fn check_log(&self) {
        let mut state = State::default();
        let mut removed = BTreeSet::new();
        let uid = |pod: &Instance| pod.source.as_ref().unwrap().uid.clone();
        for (entry, proposal) in (1..).zip(self.log.writes()) {
            let before = state.clone();
            let result = state.apply(entry, &proposal);
            let Command::Observe(batch) = &proposal.command else {
                continue;
            };
            let ensure = |condition, fault: &str| {
                self.ensure(condition, || format!("entry {entry} {fault}: {batch:?}"));
            };
            ensure(result.skipped == 0, "has an outdated pod");
            let is_allowed = self.has_checkpoints || batch.pod_checkpoint.is_none();
            ensure(is_allowed, "needs a higher feature level");
            for (name, stored) in before.mesh().instances() {
                let old = &stored.instance;
                match state.mesh().instance(name) {
                    Some(new) if uid(new) == uid(old) => {
                        let has_zone = old.locality.is_empty() || !new.locality.is_empty();
                        ensure(has_zone, "drops a zone");
                    }
                    _ => {
                        let ended = self.ended_after.get(&uid(old));
                        ensure(ended.is_some_and(|it| *it < entry), "removes a live pod");
                        removed.insert(uid(old));
                    }
                }
            }
            let revives = batch.pods.iter().any(|pod| removed.contains(&uid(pod)));
            ensure(!revives, "revives a pod");
        }
    }
}

fn mesh_pods(state: &State) -> BTreeMap<String, MockPod> {
    let pods = state.mesh().instances().iter().map(|(name, entry)| {
        let instance = &entry.instance;
        let pod = MockPod {
            uid: instance.source.as_ref().unwrap().uid.clone(),
            is_meshed: instance.mesh() != MeshMode::None,
            is_ready: instance.is_healthy(),
            label: instance.labels["app"].clone(),
        };
        (name.name.clone(), pod)
    });
    pods.collect()
}

#[tokio::test]
async fn the_mesh_equals_a_fresh_list_and_never_loses_a_live_pod() {
    let number = |variable| std::env::var(variable).ok().map(|it| it.parse().unwrap());
    let first: u64 = number("POD_SEED").unwrap_or_else(|| RandomState::new().hash_one(0) >> 32);
    let count = number("POD_SEQUENCES").unwrap_or(SEQUENCES);
    eprintln!("POD_SEED={first} POD_SEQUENCES={count}");
    stream::iter(first..first + count)
        .for_each_concurrent(CONCURRENT_SEQUENCES, |seed| Sequence::new(seed).run())
        .await;
}
