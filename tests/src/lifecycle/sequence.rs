//! Sequences of steps: generated from a seed, or parsed from text.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::Context;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::edit::Edit;
use super::scenario::{Area, Environment, Scenario};
use crate::tier;

/// The name of the control plane among the workloads' names.
pub(super) const CONTROLLER: &str = "controller";
/// Long enough for a fault that needs four steps, and short enough to read.
const LENGTH: std::ops::RangeInclusive<usize> = 4..=6;

/// The sequences of a run, unless environment variables select others.
#[derive(Clone, Copy, Debug)]
pub enum Sequences {
    /// One sequence on each line, with `;` between its steps.
    Fixed(&'static str),
    /// This many random sequences.
    Random(u64),
}

/// Something that happens to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
    Start,
    /// The proxy receives nothing from the controller.
    Lag,
    Heal,
    /// Revokes the workload's identity.
    Revoke,
    Unrevoke,
    /// The application closes its ports, while its sidecar runs.
    Close,
    Open,
}

const ACTIONS: [Action; 9] = {
    use Action::*;
    [Stop, Kill, Start, Lag, Heal, Revoke, Unrevoke, Close, Open]
};

impl Action {
    /// Returns the action that ends its effect, or `None` if it is such an action.
    pub(super) fn remedy(self) -> Option<Action> {
        match self {
            Action::Stop | Action::Kill => Some(Action::Start),
            Action::Lag => Some(Action::Heal),
            Action::Revoke => Some(Action::Unrevoke),
            Action::Close => Some(Action::Open),
            Action::Start | Action::Heal | Action::Unrevoke | Action::Open => None,
        }
    }

    pub(super) fn verb(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// One step of a sequence.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step<'a> {
    /// An action on a workload, or on the [`CONTROLLER`].
    Act(Action, &'a str),
    Edit(&'a Edit),
    /// Reverts the latest edit.
    Undo,
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Act(action, name) => write!(f, "{} {name}", action.verb()),
            Step::Edit(edit) => f.write_str(&edit.name),
            Step::Undo => f.write_str("undo"),
        }
    }
}

/// Steps, and the environment variables that repeat them.
#[derive(Debug)]
pub(super) struct Sequence<'a> {
    pub(super) variables: String,
    pub(super) steps: Vec<Step<'a>>,
}

/// The description of one sequence.
#[derive(Clone, Debug)]
pub(super) enum Source {
    Text(String),
    Seed(u64),
}

impl Sequences {
    /// Lists the sequences to run. Fails if their number cannot be parsed.
    pub(super) fn sources(self) -> anyhow::Result<Vec<Source>> {
        let lines = |text: &str| {
            let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
            Ok(lines.map(|line| Source::Text(line.to_owned())).collect())
        };
        let [steps, count] = ["LIFECYCLE_STEPS", "LIFECYCLE_SEQUENCES"].map(std::env::var);
        let count = match (steps, count, self) {
            (Ok(text), ..) => return lines(&text),
            (_, Ok(count), _) => count.parse()?,
            (.., Sequences::Fixed(text)) => return lines(text),
            (.., Sequences::Random(count)) => count,
        };
        let first = tier::seed("LIFECYCLE_SEED");
        let seeds = (0..count).map(|offset| first.wrapping_add(offset));
        Ok(seeds.map(Source::Seed).collect())
    }
}

impl Source {
    /// Builds the sequence. Fails if a step is unknown.
    pub(super) fn sequence<'a>(&self, scenario: &'a Scenario) -> anyhow::Result<Sequence<'a>> {
        match self {
            Source::Text(line) => parse(scenario, line),
            Source::Seed(seed) => Ok(generate(scenario, *seed)),
        }
    }
}

fn parse<'a>(scenario: &'a Scenario, line: &str) -> anyhow::Result<Sequence<'a>> {
    let names = scenario.workloads.iter().map(|it| it.name.as_str());
    let names = names.chain([CONTROLLER]);
    let actions = names.flat_map(|name| ACTIONS.map(|action| Step::Act(action, name)));
    let areas = scenario.areas.iter();
    let edits = areas.flat_map(|area| area.edits.iter().chain(&area.removals));
    let known = Vec::from_iter(actions.chain(edits.map(Step::Edit)).chain([Step::Undo]));
    let step = |text: &str| {
        let found = known.iter().find(|step| step.to_string() == text.trim());
        found
            .copied()
            .with_context(|| format!("unknown step `{text}`"))
    };
    Ok(Sequence {
        variables: format!("LIFECYCLE_STEPS='{line}'"),
        steps: line.split(';').map(step).collect::<anyhow::Result<_>>()?,
    })
}

fn generate(scenario: &Scenario, seed: u64) -> Sequence<'_> {
    let mut random = StdRng::seed_from_u64(seed);
    let area = pick(&mut random, &scenario.areas);
    let length = random.random_range(LENGTH);
    let mut steps = Vec::new();
    // The workloads that are down, lagging, revoked or closed, with the verb of the remedy.
    let mut disturbed = BTreeSet::new();
    let mut edits = 0;
    while steps.len() < length {
        let is_down = disturbed.contains(&(Action::Start.verb(), CONTROLLER));
        let step = candidate(&mut random, scenario, area, &steps);
        let is_possible = match step {
            Step::Act(Action::Revoke | Action::Unrevoke, _) if is_down => false,
            Step::Act(action, name) => match action.remedy() {
                Some(remedy) => disturbed.insert((remedy.verb(), name)),
                None => disturbed.remove(&(action.verb(), name)),
            },
            // Unlike `maille apply`, kubectl needs no controller.
            Step::Edit(_) | Step::Undo
                if is_down && scenario.environment != Environment::Kubernetes =>
            {
                false
            }
            Step::Edit(_) => true,
            Step::Undo => edits > 0,
        };
        if is_possible {
            edits += i32::from(matches!(step, Step::Edit(_)));
            edits -= i32::from(matches!(step, Step::Undo));
            steps.push(step);
        }
    }
    Sequence {
        variables: format!("LIFECYCLE_SEED={seed} LIFECYCLE_SEQUENCES=1"),
        steps,
    }
}

/// Draws a step, which may be impossible after the earlier ones.
fn candidate<'a>(
    random: &mut StdRng,
    scenario: &'a Scenario,
    area: &'a Area,
    earlier: &[Step<'a>],
) -> Step<'a> {
    let name = pick(random, &area.workloads).as_str();
    let signal = *pick(random, &[Action::Stop, Action::Kill]);
    let is_server = scenario.workload(name).is_ok_and(|it| !it.ports.is_empty());
    match random.random_range(0..100) {
        0..28 => Step::Edit(pick(random, &area.edits)),
        28..40 => Step::Edit(pick(random, &area.removals)),
        40..54 => Step::Act(Action::Lag, name),
        54..66 => Step::Act(signal, name),
        66..72 => Step::Act(signal, CONTROLLER),
        72..76 => Step::Act(Action::Revoke, name),
        76..79 if is_server => Step::Act(Action::Close, name),
        _ => match earlier.get(random.random_range(0..earlier.len().max(1))) {
            Some(&Step::Act(action, name)) => Step::Act(action.remedy().unwrap_or(signal), name),
            _ => Step::Undo,
        },
    }
}

fn pick<'a, T>(random: &mut StdRng, items: &'a [T]) -> &'a T {
    &items[random.random_range(0..items.len())]
}
