//! Compares the installed nftables table with the plan.

use super::{Difference, rule_differences};
use crate::{nftables::Ruleset, plan::Plan};

/// Returns every difference between the plan and the installed table.
pub fn differences(plan: &Plan, installed: &Ruleset) -> Vec<Difference> {
    let planned = Ruleset::planned(plan);
    let mut differences = Vec::new();
    for chain in &planned.chains {
        let name = &chain.name;
        let Some(found) = installed.chain(name) else {
            differences.push(Difference::missing(format!("chain {name}")));
            continue;
        };
        if found.hook != chain.hook {
            let [expected, found] =
                [chain, found].map(|one| one.hook.as_deref().unwrap_or("no hook"));
            let text = format!("chain {name}: expected `{expected}`, found `{found}`");
            differences.push(Difference(text));
        }
        differences.extend(rule_differences(name, &chain.rules, &found.rules));
    }
    let names = installed.chains.iter().map(|chain| &chain.name);
    let extra = names.filter(|name| planned.chain(name).is_none());
    differences.extend(extra.map(|name| Difference::extra(format!("chain {name}"))));
    let other = installed.other.iter();
    differences.extend(other.map(|line| Difference::extra(format!("table content `{line}`"))));
    differences
}
