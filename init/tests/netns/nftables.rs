//! Tests of `--check` against a manually modified nftables table.

use super::{backend::Backend, fixture::TestNetwork, rules::FULL};

#[test]
fn check_reports_each_change_and_a_new_run_repairs_it() {
    let Some(net) = TestNetwork::new() else {
        return;
    };
    let options = format!("{FULL} --backend=nftables");
    net.install(&options);
    let intact = net.rules(Backend::Nftables);
    for (change, expected) in [
        (
            "insert rule ip maille MAILLE_OUTBOUND return",
            "IPv4: MAILLE_OUTBOUND rule 1: expected `meta skuid 2740 return",
        ),
        (
            "add rule ip6 maille MAILLE_GUARD_HOOK drop",
            "IPv6: MAILLE_GUARD_HOOK rule 2 is unexpected: `drop`",
        ),
        (
            "flush chain ip6 maille MAILLE_INBOUND",
            "IPv6: MAILLE_INBOUND rule 1 is missing",
        ),
        (
            "delete chain ip maille MAILLE_INBOUND_HOOK",
            "IPv4: chain MAILLE_INBOUND_HOOK is missing",
        ),
        ("add chain ip maille other", "IPv4: unexpected chain other"),
        (
            "add chain ip maille MAILLE_GUARD_HOOK { policy drop; }",
            "found `type filter hook input priority 0; policy drop;`",
        ),
        (
            "add table ip maille { flags dormant; }",
            "IPv4: unexpected table content `flags dormant`",
        ),
        ("flush ruleset", "IPv6: chain MAILLE_OUTBOUND is missing"),
    ] {
        net.exec(&format!("nft {change}"));
        let (code, differences, _) = net.init(&format!("{options} --check"));
        assert_eq!(code, 1, "after `{change}`");
        assert!(
            differences.contains(expected),
            "after `{change}`: {differences}"
        );
        net.install(&options);
        assert_eq!(net.rules(Backend::Nftables), intact, "after `{change}`");
    }
}
