//! Compares the installed nftables table with the plan.

use super::{Difference, rule_differences};
use crate::{nftables::Ruleset, plan::Plan};

/// Returns every difference between the plan and the installed table.
pub fn differences(plan: &Plan, installed: &Ruleset) -> Vec<Difference> {
    let planned = Ruleset::planned(plan);
    let mut differences = Vec::new();
    for chain in &planned.chains {
        let Some(found) = installed.chain(&chain.name) else {
            differences.push(Difference::MissingChain(chain.name.clone()));
            continue;
        };
        if found.hook != chain.hook {
            differences.push(Difference::Hook {
                chain: chain.name.clone(),
                expected: chain.hook.clone(),
                found: found.hook.clone(),
            });
        }
        differences.extend(rule_differences(&chain.name, &chain.rules, &found.rules));
    }
    let names = installed.chains.iter().map(|chain| &chain.name);
    let extra = names.filter(|name| planned.chain(name).is_none());
    differences.extend(extra.cloned().map(Difference::ExtraChain));
    let other = installed.other.iter();
    differences.extend(other.map(|line| Difference::Extra(format!("table content `{line}`"))));
    differences
}
