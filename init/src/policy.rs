//! Policy routing for `--preserve-source`: rules that select a routing table, and that table's one
//! route, which delivers every packet locally.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;

use crate::{
    check::Difference,
    error::InitError,
    plan::{Family, Plan, PolicyRule, PortRange},
    system::{self, ROUTE_PROTOCOL, Route},
};

/// The routing table. The number is arbitrary, and equals the proxy's default user ID.
const TABLE: &str = "2740";
/// Early enough to precede the main table and the rules that VPN clients commonly add.
const PRIORITY: u32 = 74;

/// Maille's installed policy routing in one family.
#[derive(Debug)]
pub struct PolicyRouting {
    family: Family,
    rules: Vec<PolicyRule>,
    has_route: bool,
}

/// A rule as `ip -j rule` prints it.
#[derive(Debug, Deserialize)]
struct ListedRule {
    #[serde(default)]
    protocol: String,
    fwmark: Option<String>,
    src: String,
    srclen: Option<u8>,
    sport: Option<u16>,
    sport_start: Option<u16>,
    sport_end: Option<u16>,
}

impl ListedRule {
    /// Returns `None` for a rule that `maille-init` did not add.
    fn parse(&self) -> Option<PolicyRule> {
        if self.protocol != ROUTE_PROTOCOL {
            return None;
        }
        if let Some(mark) = &self.fwmark {
            let mark = u32::from_str_radix(mark.strip_prefix("0x")?, 16);
            return mark.ok().map(PolicyRule::Marked);
        }
        let address: IpAddr = self.src.parse().ok()?;
        let range = self.sport_start.zip(self.sport_end);
        let range = range.map(|(first, last)| PortRange { first, last });
        Some(PolicyRule::From {
            network: IpNet::new(address, self.srclen?).ok()?,
            ports: self.sport.map(PortRange::single).or(range),
        })
    }
}

impl PolicyRouting {
    /// Reads the installed state. Unless policy routing is `required`, a machine that lacks `ip` or
    /// kernel support simply has none.
    pub fn read(family: Family, required: bool) -> Result<Self, InitError> {
        match Self::list(family) {
            Err(_) if !required => Ok(Self {
                family,
                rules: Vec::new(),
                has_route: false,
            }),
            listed => listed,
        }
    }

    fn list(family: Family) -> Result<Self, InitError> {
        let rules: Vec<ListedRule> = system::list(family, &["rule", "show", "table", TABLE])?;
        // Listing a table that does not exist is an error, so this lists all of them.
        let command = format!("route show table all type local proto {ROUTE_PROTOCOL}");
        let routes: Vec<Route> = system::list(family, &command.split(' ').collect::<Vec<_>>())?;
        Ok(Self {
            family,
            rules: rules.iter().filter_map(ListedRule::parse).collect(),
            has_route: !routes.is_empty(),
        })
    }

    /// Returns whether nothing is installed.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && !self.has_route
    }

    /// Returns every difference from the `planned` rules.
    pub fn differences(&self, planned: &[PolicyRule]) -> Vec<Difference> {
        let describe = |rule| format!("policy rule `{}`", selector(rule));
        let mut differences = Vec::new();
        let missing = without(planned, &self.rules).map(describe);
        differences.extend(missing.map(Difference::missing));
        let extra = without(&self.rules, planned).map(describe);
        differences.extend(extra.map(Difference::extra));
        let route = format!("local route in table {TABLE}");
        match (planned.is_empty(), self.has_route) {
            (false, false) => differences.push(Difference::missing(format!("the {route}"))),
            (true, true) => differences.push(Difference::extra(route)),
            _ => {}
        }
        differences
    }

    /// Makes the installed state match the `planned` rules.
    pub fn install(&self, planned: &[PolicyRule]) -> Result<(), InitError> {
        let added = without(planned, &self.rules).map(|rule| rule_command("add", rule));
        let route = match (planned.is_empty(), self.has_route) {
            (false, false) => Some(route_command("replace")),
            (true, true) => Some(route_command("del")),
            _ => None,
        };
        let deleted = without(&self.rules, planned).map(|rule| rule_command("del", rule));
        for command in added.chain(route).chain(deleted) {
            let mut arguments = vec![system::ip_family(self.family)];
            arguments.extend(command.split(' '));
            system::run("ip", &arguments, None)?;
        }
        Ok(())
    }
}

/// Returns the arguments of each `ip` command that installs a plan's policy routing from scratch.
pub fn commands(plan: &Plan) -> Vec<String> {
    let rules = plan.policy_rules.iter();
    let rules = rules.map(|rule| rule_command("add", rule));
    let route = (!plan.policy_rules.is_empty()).then(|| route_command("replace"));
    let family = system::ip_family(plan.family);
    let commands = rules.chain(route);
    commands
        .map(|command| format!("{family} {command}"))
        .collect()
}

fn without<'a>(
    rules: &'a [PolicyRule],
    others: &'a [PolicyRule],
) -> impl Iterator<Item = &'a PolicyRule> {
    rules.iter().filter(|rule| !others.contains(rule))
}

fn selector(rule: &PolicyRule) -> String {
    match rule {
        PolicyRule::Marked(mark) => format!("fwmark {mark:#x}"),
        PolicyRule::From { network, ports } => {
            let ports = ports.map(|PortRange { first, last }| format!(" sport {first}-{last}"));
            // `iif lo` matches locally generated packets, and protocol 6 is TCP.
            format!(
                "from {network} iif lo ipproto 6{}",
                ports.unwrap_or_default()
            )
        }
    }
}

fn rule_command(verb: &str, rule: &PolicyRule) -> String {
    let selector = selector(rule);
    format!("rule {verb} priority {PRIORITY} {selector} lookup {TABLE} protocol {ROUTE_PROTOCOL}")
}

fn route_command(verb: &str) -> String {
    format!("route {verb} local default dev lo table {TABLE} proto {ROUTE_PROTOCOL}")
}
