//! Runs sequences on one mesh, restores the mesh after each, and reports the leaks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::test_kill_process;

use super::edit::{Edit, Objects, Write, key};
use super::load::{Destination, Load};
use super::oracle::{Leak, Oracle, Scope};
use super::platform::{Outcome, Platform};
use super::scenario::Scenario;
use super::sequence::{Action, CONTROLLER, Sequence, Source, Step};
use crate::wait;

/// Above the longest backoff of a proxy.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The rounds of each client that follow a step. The first may have begun before the step.
const ROUNDS_PER_STEP: u64 = 3;
/// A step does not wait for a client whose request a proxy holds for this long.
const HELD_AFTER: Duration = Duration::from_millis(500);

struct Runner<'a, P> {
    platform: P,
    scenario: &'a Scenario,
    oracle: &'a Oracle,
    load: Load,
    /// The objects that the mesh has accepted.
    objects: Objects,
    /// The edits in effect, oldest first, each with the writes that undo it.
    edits: Vec<(&'a Edit, Vec<Write>)>,
    /// The actions that restore the processes.
    remedies: Vec<(Action, &'a str)>,
    /// The name of each step of the current sequence and what the step printed, by its number.
    transcript: BTreeMap<usize, (String, String)>,
    /// The statistics of the run.
    counts: BTreeMap<String, usize>,
}

/// Runs the sequences. Fails if a request leaks without an excuse, or the mesh does not recover.
pub(super) async fn run(
    platform: impl Platform,
    scenario: &Scenario,
    oracle: &Oracle,
    sources: &[Source],
) -> anyhow::Result<()> {
    let sequences = sources.iter().map(|source| source.sequence(scenario));
    let sequences = sequences.collect::<anyhow::Result<Vec<_>>>()?;
    let mut runner = Runner {
        platform,
        scenario,
        oracle,
        load: Load::start(scenario, oracle),
        objects: scenario.objects.clone(),
        edits: Vec::new(),
        remedies: Vec::new(),
        transcript: BTreeMap::new(),
        counts: BTreeMap::new(),
    };
    runner.set_up().await?;
    let keeps_going = std::env::var_os("LIFECYCLE_KEEP_GOING").is_some();
    // The first sequence that shows each fault.
    let mut faults = BTreeMap::new();
    for sequence in &sequences {
        let started = Instant::now();
        let result = runner.run_sequence(sequence).await;
        let (excused, leaks) = oracle.settle();
        runner.count("sequences", 1);
        runner.count("excused leaks", excused.len());
        runner.count("unexcused leaks", leaks.len());
        let names = Vec::from_iter(sequence.steps.iter().map(Step::to_string));
        let (variables, elapsed) = (&sequence.variables, started.elapsed());
        let mut report = format!("{variables} ({elapsed:.1?}): {}", names.join("; "));
        if result.is_err() || !leaks.is_empty() {
            report = format!("{report}\n{}", runner.describe(&leaks));
        }
        eprintln!("{report}");
        for fault in runner.faults(&leaks) {
            faults.entry(fault).or_insert(variables);
        }
        if let Err(error) = result {
            faults.insert(format!("{error:#}"), variables);
            break;
        }
        if !faults.is_empty() && !keeps_going {
            break;
        }
    }
    runner.print_counts();
    let faults = faults.iter();
    let faults = Vec::from_iter(faults.map(|(fault, variables)| format!("{fault}: {variables}")));
    ensure!(faults.is_empty(), "\n{}", faults.join("\n"));
    Ok(())
}

impl<'a, P: Platform> Runner<'a, P> {
    /// Shows that each forbidden request reaches an application, and then applies the policies.
    async fn set_up(&mut self) -> anyhow::Result<()> {
        let (scenario, oracle) = (self.scenario, self.oracle);
        for client in &scenario.clients {
            oracle.excuse(Scope::Client(client.name.clone()));
        }
        self.platform
            .apply(scenario.objects.values().cloned().collect())
            .await?;
        self.platform.converge().await?;
        wait::until(
            "all requests arrive without policies",
            TIMEOUT,
            async || {
                self.refresh_destinations().await?;
                for (client, progress) in scenario.clients.iter().zip(self.load.progress()) {
                    let mut policies = client.policies.iter();
                    let is_seen =
                        policies.all(|(_, policy)| oracle.has_received(&client.name, policy));
                    ensure!(is_seen, "{}: {}", client.name, progress.last_problem);
                }
                Ok(())
            },
        )
        .await?;
        self.platform
            .apply(scenario.policies.values().cloned().collect())
            .await?;
        self.converge().await?;
        oracle.settle();
        Ok(())
    }

    async fn run_sequence(&mut self, sequence: &Sequence<'a>) -> anyhow::Result<()> {
        self.transcript.clear();
        for mut progress in self.load.progress() {
            progress.first_failure = None;
        }
        for &step in &sequence.steps {
            self.perform(step).await?;
            self.observe().await?;
        }
        // The edits are undone while proxies still lag, which tests each in both directions.
        let controller = (Action::Start, CONTROLLER);
        if self.remedies.contains(&controller) {
            self.perform(Step::Act(Action::Start, CONTROLLER)).await?;
        }
        while let Some(depth) = self.edits.len().checked_sub(1) {
            wait::until_slow("the edit is undone", TIMEOUT, async || {
                self.perform(Step::Undo).await?;
                if self.edits.len() > depth {
                    self.postpone_undo();
                    bail!("it was rejected");
                }
                Ok(())
            })
            .await?;
            self.observe().await?;
        }
        while let Some(&(action, name)) = self.remedies.last() {
            self.perform(Step::Act(action, name)).await?;
        }
        self.converge().await?;
        self.check_permitted_requests(sequence)
    }

    /// Fails if a permitted request has failed in a sequence that breaks nothing.
    fn check_permitted_requests(&self, sequence: &Sequence<'a>) -> anyhow::Result<()> {
        // Without its Allow policy, a target is closed by default.
        let has_allow = self
            .scenario
            .policies
            .keys()
            .any(|key| key.ends_with("-allow"));
        let mut released = BTreeSet::new();
        for step in &sequence.steps {
            match step {
                Step::Edit(edit) if edit.lossless && has_allow => released.extend(&edit.releases),
                Step::Act(Action::Lag | Action::Heal, name)
                    if self.scenario.workload(name)?.ports.is_empty() => {}
                Step::Undo => {}
                _ => return Ok(()),
            }
        }
        for (client, progress) in self.scenario.clients.iter().zip(self.load.progress()) {
            if let Some(failure) = progress
                .first_failure
                .as_ref()
                .filter(|_| !released.contains(&client.name))
            {
                bail!("{}: {failure}", client.name);
            }
        }
        Ok(())
    }

    async fn perform(&mut self, step: Step<'a>) -> anyhow::Result<()> {
        let name = match (step, self.edits.last()) {
            (Step::Undo, Some((edit, _))) => format!("undo {}", edit.name),
            _ => step.to_string(),
        };
        self.begin_step(&name);
        self.count("steps", 1);
        match step {
            Step::Act(action, name) => {
                self.count(&action.verb(), 1);
                self.remedies.retain(|remedy| *remedy != (action, name));
                self.remedies
                    .extend(action.remedy().map(|remedy| (remedy, name)));
                self.platform.act(action, name).await
            }
            Step::Edit(edit) => self.edit(edit).await,
            Step::Undo => self.undo().await,
        }
        .context(name)
    }

    fn begin_step(&mut self, name: &str) {
        let entry = (name.to_owned(), String::new());
        self.transcript.insert(self.oracle.begin_step(), entry);
    }

    async fn edit(&mut self, edit: &'a Edit) -> anyhow::Result<()> {
        let mut undo = Vec::new();
        for write in edit.writes(&self.objects) {
            undo.extend(self.write(edit, &write).await?);
        }
        if !undo.is_empty() {
            for client in &edit.releases {
                self.oracle.excuse(Scope::Client(client.clone()));
            }
            self.edits.push((edit, undo));
        }
        Ok(())
    }

    /// Undoes the latest edit. The writes that are rejected stay pending.
    async fn undo(&mut self) -> anyhow::Result<()> {
        let Some((edit, mut writes)) = self.edits.pop() else {
            return Ok(());
        };
        while let Some(write) = writes.last() {
            if self.write(edit, write).await?.is_none() {
                self.edits.push((edit, writes));
                break;
            }
            writes.pop();
        }
        Ok(())
    }

    /// Moves the latest undo behind the others, because the state that it restores may be invalid
    /// until then. As the last one, it must restore the original objects.
    fn postpone_undo(&mut self) {
        self.edits.rotate_right(1);
        for write in self.edits.iter_mut().take(1).flat_map(|(_, writes)| writes) {
            *write = match self.scenario.objects.get(&key(write.object())) {
                Some(original) => Write::Apply(original.clone()),
                None => Write::Delete(write.object().clone()),
            };
        }
    }

    /// Returns the write that undoes this one, or `None` if it was rejected.
    async fn write(&mut self, edit: &Edit, write: &Write) -> anyhow::Result<Option<Write>> {
        let (output, undo) = match self.platform.write(write).await? {
            Outcome::Rejected(error) => {
                self.count("rejected writes", 1);
                let reason = error.lines().next().unwrap_or_default();
                (format!("rejected: {reason}\n"), None)
            }
            Outcome::Accepted(warnings) => {
                self.count("accepted writes", 1);
                for policy in self.scenario.policies.keys() {
                    if warnings.contains(policy) && !edit.switch {
                        self.oracle.excuse(Scope::Policy(policy.clone()));
                    }
                }
                (warnings, Some(write.commit(&mut self.objects)))
            }
        };
        if let Some(mut step) = self.transcript.last_entry() {
            step.get_mut().1.push_str(&output);
        }
        Ok(undo)
    }

    /// Keeps the last address of a destination that is gone, as a client's DNS cache does.
    async fn refresh_destinations(&mut self) -> anyhow::Result<()> {
        let destinations = self.platform.destinations().await?;
        for (mut progress, destination) in self.load.progress().zip(destinations) {
            let is_usable =
                |it: &Destination| it.from.is_none_or(|pid| test_kill_process(pid).is_ok());
            progress.destination = destination.or(progress.destination.filter(is_usable));
        }
        Ok(())
    }

    /// Waits until every client has tried each of its requests in the current state.
    async fn observe(&mut self) -> anyhow::Result<()> {
        self.refresh_destinations().await?;
        let started = Instant::now();
        let goals = self.load.progress().map(|it| it.rounds + ROUNDS_PER_STEP);
        let mut goals = Vec::from_iter(goals);
        wait::until("the clients send requests", TIMEOUT, async || {
            let mut is_done = true;
            for (progress, goal) in self.load.progress().zip(&mut goals) {
                let waiting = progress.waiting_since.map(|it| it.max(started).elapsed());
                if waiting.is_some_and(|waiting| waiting > HELD_AFTER) {
                    *goal = 0;
                }
                is_done &= progress.rounds >= *goal;
            }
            wait::ensure(is_done, "one is stuck")
        })
        .await
    }

    /// Waits until every client's permitted requests are served, and its other ones are denied.
    async fn converge(&mut self) -> anyhow::Result<()> {
        self.begin_step("converge");
        self.platform.converge().await?;
        for mut progress in self.load.progress() {
            progress.correct_rounds = 0;
        }
        wait::until("the mesh is restored", TIMEOUT, async || {
            self.refresh_destinations().await?;
            // The set of clients that fail shows which proxy is at fault.
            let mut problems = Vec::new();
            for (client, progress) in self.scenario.clients.iter().zip(self.load.progress()) {
                if progress.correct_rounds < ROUNDS_PER_STEP {
                    problems.push(format!("{}: {}", client.name, progress.last_problem));
                }
            }
            ensure!(problems.is_empty(), "{}", problems.join("; "));
            Ok(())
        })
        .await
    }

    /// Describes the first leak of each client by the step during which it arrived.
    fn faults(&self, leaks: &[Leak]) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let first = leaks.iter().filter(|leak| seen.insert(&leak.probe.client));
        let faults = first.map(|leak| {
            let step = self.transcript.get(&leak.step).map_or("", |step| &step.0);
            format!("`{step}` leaks requests of `{}`", leak.probe.client)
        });
        faults.collect()
    }

    /// Lists the steps of the current sequence, each with its output and its leaks.
    fn describe(&self, leaks: &[Leak]) -> String {
        let mut lines = Vec::new();
        for (number, (name, output)) in &self.transcript {
            lines.push(format!("  {name}"));
            lines.extend(output.lines().map(|line| format!("    > {line}")));
            let mut groups: BTreeMap<_, (usize, BTreeSet<&str>)> = BTreeMap::new();
            for leak in leaks.iter().filter(|leak| leak.step == *number) {
                let group = groups
                    .entry((&leak.server, &leak.probe.client))
                    .or_default();
                group.0 += 1;
                group.1.insert(&leak.probe.policy);
            }
            for ((server, client), (count, policies)) in groups {
                let policies = Vec::from_iter(policies).join(", ");
                lines.push(format!(
                    "    LEAK: {server} received {count} requests of `{client}` past {policies}"
                ));
            }
        }
        lines.join("\n")
    }

    fn count(&mut self, name: &str, amount: usize) {
        *self.counts.entry(name.to_owned()).or_default() += amount;
    }

    fn print_counts(&self) {
        let mut requests = [0; 3];
        for progress in self.load.progress() {
            requests[0] += progress.forbidden;
            requests[1] += progress.denied;
            requests[2] += progress.served;
        }
        let [forbidden, denied, served] = requests;
        eprintln!("{:?}", self.counts);
        eprintln!("{forbidden} forbidden requests, {denied} denied; {served} permitted and served");
    }
}
