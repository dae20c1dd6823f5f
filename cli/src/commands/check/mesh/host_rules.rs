//! The check of the redirection rules on hosts, whose proxies report what `maille-init watch`
//! finds.

use std::collections::BTreeSet;

use xds_api::generated::maille::v1 as api;
use xds_api::redirection::RedirectionFault;

use crate::commands::check::finding::list_names;
use crate::commands::check::{CheckId, Finding};

/// Rules that are back, or that the user has removed, are only a warning.
pub(super) fn evaluate(response: &api::ProxiesResponse) -> Finding {
    let describe = |fault: RedirectionFault| {
        let proxies = response.proxies.iter();
        let reporting = proxies.filter(|proxy| proxy.redirection_fault == fault.name());
        let nodes: BTreeSet<String> = reporting.map(|proxy| proxy.node.clone()).collect();
        let nodes = Vec::from_iter(nodes);
        let text = format!("{}: {}", list_names(&nodes), explain(fault));
        (!nodes.is_empty()).then_some((fault, text))
    };
    let (faults, texts): (Vec<_>, Vec<_>) = RedirectionFault::ALL
        .into_iter()
        .filter_map(describe)
        .unzip();
    let good = "no host reports a fault of its redirection rules".to_owned();
    let bad = texts.join("; ") + "; see `journalctl -u maille-init-watch` on the host";
    let finding = Finding::new(CheckId::HostRules, faults.is_empty(), good, bad);
    let is_minor = |it: &RedirectionFault| {
        matches!(it, RedirectionFault::Stopped | RedirectionFault::Restored)
    };
    if !faults.is_empty() && faults.iter().all(is_minor) {
        return finding.or_warning();
    }
    let unreachable = response.silent_controllers.join(", ");
    let gap = format!("{unreachable} did not report the proxies that are connected there");
    finding.unknown_if((!unreachable.is_empty()).then_some(gap.as_str()))
}

fn explain(fault: RedirectionFault) -> &'static str {
    match fault {
        RedirectionFault::Missing => {
            "the rules cannot be installed, so connections may reach the application without any policy"
        }
        RedirectionFault::Forwarded => {
            "the firewall forwards another port to the application's, and those connections bypass the proxy; remove that rule, and let the sidecar serve the port"
        }
        RedirectionFault::Nat => {
            "connections are redirected with NAT, so the firewall's rules for the application's ports do not apply; restrict them with strict mTLS or an authorization policy, and add `--interception redirect` to /etc/maille/init.conf"
        }
        RedirectionFault::Stopped => {
            "the rules were removed, or their watcher has stopped; run `systemctl restart maille-init`, or to do without redirection, run `maille-init --remove`, stop maille-init-watch and restart the proxy"
        }
        RedirectionFault::Restored => {
            "the rules were lost within the last hour and have been restored; no policy applied in between, so make the firewall flush only its own rules"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::check::finding::Verdict;

    #[test]
    fn only_a_lasting_fault_fails() {
        let check = |faults: &[&str], expected: Verdict| {
            let proxy = |fault: &&str| api::Proxy {
                redirection_fault: (*fault).to_owned(),
                ..Default::default()
            };
            let response = api::ProxiesResponse {
                proxies: faults.iter().map(proxy).collect(),
                ..Default::default()
            };
            assert_eq!(evaluate(&response).verdict, expected, "{faults:?}");
        };
        check(&[""], Verdict::Ok);
        check(&["", "restored", "stopped"], Verdict::Warning);
        for fault in ["missing", "forwarded", "nat"] {
            check(&[fault, "restored"], Verdict::Failed);
        }
    }
}
