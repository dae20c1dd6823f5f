//! Drift detection: lists the differences between the plan and the installed state.

pub mod nftables;

use std::fmt;

use crate::{
    plan::{Chain, Family, Plan},
    render::{self, SavedTables, managed_chains},
    system::{Route, loopback},
};

/// One difference between the plan and the installed state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Difference {
    /// A chain is missing.
    MissingChain(String),
    /// A chain is installed, but not planned.
    ExtraChain(String),
    /// An nftables chain has the wrong type, hook, priority or policy.
    Hook {
        /// The chain.
        chain: String,
        /// The planned declaration. `None` for a regular chain.
        expected: Option<String>,
        /// The installed declaration.
        found: Option<String>,
    },
    /// The jump to a chain is missing or modified.
    Jump {
        /// The chain.
        chain: &'static str,
        /// The planned jump.
        expected: String,
        /// The installed jumps.
        found: Vec<String>,
    },
    /// A rule differs, is missing (`found` is `None`) or is unexpected (`expected` is `None`).
    Rule {
        /// The chain.
        chain: String,
        /// The 1-based position in the chain.
        position: usize,
        /// The planned rule.
        expected: Option<String>,
        /// The installed rule.
        found: Option<String>,
    },
    /// The route of a virtual range is missing or different.
    Route {
        /// The range.
        network: String,
        /// The installed route, if any.
        found: Option<Route>,
    },
    /// One of Maille's routes is installed, but not planned.
    ExtraRoute(String),
    /// The described object is planned, but not installed.
    Missing(String),
    /// The described object is installed, but not planned.
    Extra(String),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::MissingChain(chain) => write!(f, "chain {chain} is missing"),
            Difference::ExtraChain(chain) => {
                write!(f, "unexpected chain {chain}")
            }
            Difference::Hook {
                chain,
                expected,
                found,
            } => {
                let [expected, found] =
                    [expected, found].map(|hook| hook.as_deref().unwrap_or("no hook"));
                write!(f, "chain {chain}: expected `{expected}`, found `{found}`")
            }
            Difference::Missing(object) => write!(f, "{object} is missing"),
            Difference::Extra(object) => write!(f, "unexpected {object}"),
            Difference::Jump {
                chain,
                expected,
                found,
            } if found.is_empty() => {
                write!(f, "the jump to {chain} is missing: expected `{expected}`")
            }
            Difference::Jump {
                expected, found, ..
            } => write!(
                f,
                "expected exactly one jump `{expected}`, found `{}`",
                found.join("`, `")
            ),
            Difference::Rule {
                chain,
                position,
                expected: Some(expected),
                found: Some(found),
            } => {
                write!(
                    f,
                    "{chain} rule {position}: expected `{expected}`, found `{found}`"
                )
            }
            Difference::Rule {
                chain,
                position,
                expected: Some(expected),
                found: None,
            } => {
                write!(f, "{chain} rule {position} is missing: `{expected}`")
            }
            Difference::Rule {
                chain,
                position,
                found,
                ..
            } => {
                write!(
                    f,
                    "{chain} rule {position} is unexpected: `{}`",
                    found.as_deref().unwrap_or_default()
                )
            }
            Difference::ExtraRoute(network) => {
                write!(f, "unexpected route for {network} via lo")
            }
            Difference::Route {
                network,
                found: None,
            } => write!(f, "the route for {network} via lo is missing"),
            Difference::Route {
                network,
                found: Some(route),
            } => {
                write!(
                    f,
                    "the route for {network} uses device `{}` with source `{}`, expected lo",
                    route.dev, route.prefsrc
                )
            }
        }
    }
}

/// Compares the installed iptables rules with the plan.
pub fn rules(plan: &Plan, table: &SavedTables) -> Vec<Difference> {
    let mut differences = Vec::new();
    for name in managed_chains() {
        match (
            plan.chains.iter().find(|chain| chain.name == name),
            table.rules(name),
        ) {
            (Some(chain), Some(found)) => compare(chain, found, table, &mut differences),
            (Some(_), None) => differences.push(Difference::MissingChain(name.to_owned())),
            (None, Some(_)) => differences.push(Difference::ExtraChain(name.to_owned())),
            (None, None) => {}
        }
    }
    differences
}

fn compare(
    chain: &Chain,
    found: &[String],
    table: &SavedTables,
    differences: &mut Vec<Difference>,
) {
    let expected_jump = render::rule(&chain.jump);
    let jumps = table.jumps(chain.name);
    if jumps != [(chain.hook, expected_jump.as_str())] {
        let found = jumps
            .into_iter()
            .map(|(hook, rule)| format!("-A {hook} {rule}"))
            .collect();
        differences.push(Difference::Jump {
            chain: chain.name,
            expected: format!("-A {} {expected_jump}", chain.hook),
            found,
        });
    }
    let expected: Vec<String> = chain.rules.iter().map(render::rule).collect();
    differences.extend(rule_differences(chain.name, &expected, found));
}

/// Compares two lists of rules, position by position.
fn rule_differences(chain: &str, expected: &[String], found: &[String]) -> Vec<Difference> {
    let positions = 0..expected.len().max(found.len());
    let differing = positions.filter(|index| expected.get(*index) != found.get(*index));
    let difference = |index: usize| Difference::Rule {
        chain: chain.to_owned(),
        position: index + 1,
        expected: expected.get(index).cloned(),
        found: found.get(index).cloned(),
    };
    differing.map(difference).collect()
}

/// Compares the planned route of one virtual range with its routes in the main table.
pub fn route(family: Family, network: &str, found: &[Route]) -> Option<Difference> {
    let is_valid = |route: &Route| route.dev == "lo" && route.prefsrc == loopback(family);
    match found {
        [route] if is_valid(route) => None,
        _ => Some(Difference::Route {
            network: network.to_owned(),
            found: found.first().cloned(),
        }),
    }
}
