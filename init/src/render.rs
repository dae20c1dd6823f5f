//! A plan as `iptables-restore` text. Rules are written as `iptables-save` writes them, so that what is there can be compared with what shall be.

use std::{collections::BTreeMap, fmt::Write};

use crate::plan::{
    Chain, GUARD_CHAIN, INBOUND_CHAIN, OUTBOUND_CHAIN, Plan, Rule, SOURCE_CHAIN, Target, Transport,
    ZONE_CHAIN,
};

/// The built-in chains that we hang our own on.
const HOOKS: [&str; 3] = ["OUTPUT", "PREROUTING", "INPUT"];
/// The chains that are ours, by the table that they stand in.
const TABLES: [(&str, &[&str]); 4] = [
    ("nat", &[OUTBOUND_CHAIN, INBOUND_CHAIN]),
    ("filter", &[GUARD_CHAIN]),
    ("raw", &[ZONE_CHAIN]),
    ("mangle", &[SOURCE_CHAIN]),
];

/// The chains that are ours.
pub fn managed_chains() -> impl Iterator<Item = &'static str> {
    TABLES
        .into_iter()
        .flat_map(|(_, managed)| managed.iter().copied())
}

/// Tables as `iptables-save` shows them: rules by chain, in order, without `-A <chain>`. Chains without rules are there too. What stands in chains of one name
/// comes together: ours have names of their own, and of others only the jumps to ours are looked at.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedTables {
    chains: BTreeMap<String, Vec<String>>,
}

impl SavedTables {
    /// Reads the output of `iptables-save`. Lines that are no chain and no rule are passed over.
    pub fn parse(saved: &str) -> Self {
        let mut chains: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in saved.lines() {
            if let Some(declaration) = line.strip_prefix(':') {
                let name = declaration.split(' ').next().unwrap_or_default();
                chains.entry(name.to_owned()).or_default();
            }
            if let Some((chain, rule)) = line
                .strip_prefix("-A ")
                .and_then(|rest| rest.split_once(' '))
            {
                chains
                    .entry(chain.to_owned())
                    .or_default()
                    .push(normalize(rule));
            }
        }
        SavedTables { chains }
    }

    /// The rules of a chain, `None` where there is no such chain.
    pub fn rules(&self, chain: &str) -> Option<&[String]> {
        self.chains.get(chain).map(Vec::as_slice)
    }

    /// The jumps to a chain, with the built-in chain that each stands in.
    pub fn jumps(&self, to: &str) -> Vec<(&'static str, &str)> {
        let suffix = format!("-j {to}");
        HOOKS
            .iter()
            .flat_map(|hook| {
                self.chains
                    .get(*hook)
                    .into_iter()
                    .flatten()
                    .map(move |rule| (*hook, rule.as_str()))
            })
            .filter(|(_, rule)| rule.ends_with(&suffix))
            .collect()
    }

    /// Whether anything of ours is there.
    pub fn has_managed_chains(&self) -> bool {
        managed_chains().any(|chain| self.chains.contains_key(chain))
    }
}

/// Quotes around comments differ between versions of iptables.
fn normalize(rule: &str) -> String {
    rule.replace('"', "")
}

/// One rule without `-A <chain>`.
pub fn rule(rule: &Rule) -> String {
    let mut words: Vec<String> = Vec::new();
    // A network of length 0 matches everything, and `iptables-save` leaves it out.
    let mut network = |flag: &str, net: &Option<ipnet::IpNet>| {
        if let Some(net) = net.filter(|net| net.prefix_len() > 0) {
            words.push(format!("{flag} {net}"));
        }
    };
    network("-s", &rule.source);
    network("-d", &rule.destination);
    if rule.loopback {
        words.push("-o lo".to_owned());
    }
    if rule.from_outside {
        words.push("! -i lo".to_owned());
    }
    if let Some(transport) = rule.transport {
        words.push(format!("-p {}", transport_name(transport)));
    }
    if rule.syn {
        words.push("-m tcp --tcp-flags FIN,SYN,RST,ACK SYN".to_owned());
    }
    if !rule.ports.is_empty() {
        let list: Vec<String> = rule.ports.iter().map(ToString::to_string).collect();
        words.push(format!("-m multiport --dports {}", list.join(",")));
    }
    if rule.local_destination {
        words.push("-m addrtype --dst-type LOCAL".to_owned());
    }
    if rule.foreign_source {
        words.push("-m addrtype ! --src-type LOCAL".to_owned());
    }
    if let Some(mark) = rule.connection_mark {
        words.push(format!("-m connmark --mark {mark:#x}"));
    }
    words.extend(rule.uid.map(|uid| format!("-m owner --uid-owner {uid}")));
    words.extend(rule.gid.map(|gid| format!("-m owner --gid-owner {gid}")));
    words.push(format!("-m comment --comment maille/{}", rule.purpose));
    words.push(match &rule.target {
        Target::Return => "-j RETURN".to_owned(),
        Target::Redirect(port) => format!("-j REDIRECT --to-ports {port}"),
        Target::Jump(chain) => format!("-j {chain}"),
        Target::Drop => "-j DROP".to_owned(),
        Target::MarkConnection(mark) => format!("-j CONNMARK --set-xmark {mark:#x}/0xffffffff"),
        Target::MarkPacket(mark) => format!("-j MARK --set-xmark {mark:#x}/0xffffffff"),
        Target::Zone(zone) => format!("-j CT --zone-orig {zone}"),
    });
    words.join(" ")
}

fn transport_name(transport: Transport) -> &'static str {
    match transport {
        Transport::Tcp => "tcp",
        Transport::Udp => "udp",
    }
}

/// The transactions that make `current` what the plan says, whatever of ours is in it: one a table. For `iptables-restore --noflush`.
pub fn transaction(plan: &Plan, current: &SavedTables) -> String {
    let tables = TABLES.iter();
    let changes = tables
        .filter_map(|(table, managed)| table_transaction(table, managed, &plan.chains, current));
    changes.collect()
}

/// Those that take everything of ours out of `current`; `None` where there is nothing. What guards the redirection goes before it: if it alone were left,
/// nobody would get in.
pub fn removal(current: &SavedTables) -> Option<String> {
    let tables = TABLES.iter().rev();
    let changes =
        tables.filter_map(|(table, managed)| table_transaction(table, managed, &[], current));
    current.has_managed_chains().then(|| changes.collect())
}

/// Makes our `own` chains of one table what is planned; `None` where there are none, and shall be none.
fn table_transaction(
    table: &str,
    managed: &[&str],
    planned: &[Chain],
    current: &SavedTables,
) -> Option<String> {
    let wanted = planned.iter().filter(|chain| managed.contains(&chain.name));
    let wanted: Vec<&Chain> = wanted.collect();
    let is_wanted = |name: &str| wanted.iter().any(|chain| chain.name == name);
    let affected = managed.iter().copied();
    let affected = affected.filter(|name| is_wanted(name) || current.rules(name).is_some());
    let affected: Vec<&str> = affected.collect();
    if affected.is_empty() {
        return None;
    }
    let mut text = format!("*{table}\n");
    // A declaration makes a chain, or empties it where it exists. Then the old jumps go, however many there are.
    for name in &affected {
        line(&mut text, format_args!(":{name} - [0:0]"));
    }
    for name in &affected {
        for (hook, jump) in current.jumps(name) {
            line(&mut text, format_args!("-D {hook} {jump}"));
        }
    }
    for chain in &wanted {
        append(&mut text, chain);
    }
    for name in affected.iter().filter(|name| !is_wanted(name)) {
        line(&mut text, format_args!("-X {name}"));
    }
    text.push_str("COMMIT\n");
    Some(text)
}

/// The jump stands first: a container runtime's own DNS rules, for one, would otherwise take what is ours.
fn append(text: &mut String, chain: &Chain) {
    line(
        text,
        format_args!("-I {} 1 {}", chain.hook, rule(&chain.jump)),
    );
    for entry in &chain.rules {
        line(text, format_args!("-A {} {}", chain.name, rule(entry)));
    }
}

fn line(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    writeln!(text, "{arguments}").expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_guard_is_removed_before_the_redirection() {
        let saved = "*nat\n:MAILLE_INBOUND - [0:0]\n*filter\n:MAILLE_GUARD - [0:0]\n";
        let removal = removal(&SavedTables::parse(saved)).unwrap();
        let deleted = removal.lines().filter(|line| line.starts_with("-X"));
        let deleted: Vec<&str> = deleted.collect();
        assert_eq!(deleted, ["-X MAILLE_GUARD", "-X MAILLE_INBOUND"]);
    }
}
