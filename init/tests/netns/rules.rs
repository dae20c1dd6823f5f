//! Setting, setting again, checking, taking away, and what is said when it cannot be done.

use std::{fs::Permissions, os::unix::fs::PermissionsExt};

use super::{
    backend::{Backend, on_each_backend},
    fixture::{PROXY, World},
};

on_each_backend!(
    set_twice_is_set_once_and_check_agrees,
    other_options_replace_the_rules_and_leave_no_trace_of_the_old,
    remove_leaves_only_what_others_set,
    check_sees_a_namespace_where_nothing_was_set,
);

/// Every kind of rule.
pub(crate) const FULL: &str = "--dns all --skip-inbound-ports 22,4567-4568 --skip-outbound-ports 25 --skip-destinations 10.1.0.0/16,fd00:1::/32,10.2.0.1/32 \
                    --skip-sources 10.9.0.0/16,0.0.0.0/0 --proxy-uid 2740 --proxy-gid 2741 --preserve-source";

fn set_twice_is_set_once_and_check_agrees(backend: Backend) {
    let Some(world) = World::new() else { return };
    let full = format!("{FULL} {}", backend.option());
    world.set(&full);
    assert_eq!(world.backends_in_use(), [backend]);
    let once = world.rules(backend);
    let (code, _, log) = world.init(&full);
    assert_eq!(
        (code, log.matches("already up to date").count()),
        (0, 2),
        "{log}"
    );
    assert_eq!(world.rules(backend), once);
    // The rules are found without the option that selected their backend.
    let (code, differences, _) = world.init(&format!("{FULL} --check"));
    assert_eq!((code, differences.as_str()), (0, ""));
}

fn other_options_replace_the_rules_and_leave_no_trace_of_the_old(backend: Backend) {
    let Some(world) = World::new() else { return };
    let host = format!(
        "--mode host --virtual-range 241.0.0.0/8 {}",
        backend.option()
    );
    world.set(&host);
    let fresh = (world.rules(backend), world.routing());
    world.set(&format!("{FULL} {}", backend.option()));
    assert_ne!(world.rules(backend), fresh.0);
    world.set(&host);
    assert_eq!((world.rules(backend), world.routing()), fresh);
}

#[test]
fn a_network_gets_no_table_of_the_variant_that_is_not_used() {
    let Some(world) = World::new() else { return };
    world.set("");
    let is_legacy = !world.here("iptables --version").contains("nf_tables");
    // Where the kernel knows none there is no such list.
    let tables = world.try_here("cat /proc/net/ip_tables_names").stdout;
    let tables = String::from_utf8(tables).unwrap();
    assert_eq!(tables.contains("nat"), is_legacy, "{tables}");
}

fn remove_leaves_only_what_others_set(backend: Backend) {
    let Some(world) = World::new() else { return };
    let redirect = "-p tcp --dport 9 -j REDIRECT --to-ports 10";
    for variant in ["nft", "legacy"] {
        world.here(&format!("iptables-{variant} -t nat -A OUTPUT {redirect}"));
        world.here(&format!(
            "ip6tables-{variant} -t nat -A PREROUTING {redirect}"
        ));
    }
    world.here("ip route add 10.99.0.0/16 dev lo");
    let state = || (Backend::ALL.map(|each| world.rules(each)), world.routing());
    let before = state();
    world.set(&format!("{FULL} {}", backend.option()));
    world.set("--remove");
    assert_eq!(state(), before);
    let (code, _, log) = world.init("--remove");
    assert_eq!(
        (code, log.matches("nothing to remove").count()),
        (0, 2),
        "{log}"
    );
}

#[test]
fn check_names_what_was_tampered_with_and_a_new_run_repairs_it() {
    let Some(world) = World::new() else { return };
    world.set(FULL);
    let whole = world.rules(Backend::IptablesNft);
    for (tampering, expected) in [
        (
            "iptables -t nat -D MAILLE_OUTBOUND 1",
            "IPv4: MAILLE_OUTBOUND rule 1: expected `-m owner --uid-owner 2740",
        ),
        (
            "iptables -t nat -I MAILLE_INBOUND 2 -p tcp -j RETURN",
            "IPv4: MAILLE_INBOUND rule 2: expected `",
        ),
        (
            "ip6tables -t nat -A MAILLE_INBOUND -p tcp -j RETURN",
            "IPv6: MAILLE_INBOUND rule 4 is unexpected",
        ),
        (
            "ip6tables -t nat -F MAILLE_OUTBOUND",
            "IPv6: MAILLE_OUTBOUND rule 1 is missing",
        ),
        (
            "iptables -t nat -D OUTPUT 1",
            "IPv4: the jump to MAILLE_OUTBOUND is missing",
        ),
        (
            "iptables -t nat -A OUTPUT -j MAILLE_OUTBOUND",
            "IPv4: expected exactly one jump",
        ),
        (
            "ip6tables -t nat -R PREROUTING 1 -p tcp -s fd00::/8 -j MAILLE_INBOUND",
            "IPv6: expected exactly one jump",
        ),
        (
            "iptables -D INPUT 1",
            "IPv4: the jump to MAILLE_GUARD is missing",
        ),
        (
            "ip6tables -F MAILLE_GUARD",
            "IPv6: MAILLE_GUARD rule 1 is missing",
        ),
        (
            "ip route del 240.0.0.0/5",
            "IPv4: the route for 240.0.0.0/5 via lo is missing",
        ),
        (
            "ip -6 route replace fd4d:6169:6c6c:65::/64 dev lo proto 74",
            "IPv6: the route for fd4d:6169:6c6c:65::/64 uses device `lo` with source ``",
        ),
    ] {
        world.here(tampering);
        let (code, differs, _) = world.init(&format!("{FULL} --check"));
        assert_eq!(code, 1, "after `{tampering}`: {differs}");
        assert!(differs.contains(expected), "after `{tampering}`: {differs}");
        world.set(FULL);
        assert_eq!(
            world.rules(Backend::IptablesNft),
            whole,
            "after `{tampering}`"
        );
        assert_eq!(
            world.init(&format!("{FULL} --check")).0,
            0,
            "after `{tampering}`"
        );
    }
}

fn check_sees_a_namespace_where_nothing_was_set(backend: Backend) {
    let Some(world) = World::new() else { return };
    let (code, differs, _) = world.init(&format!("--check {}", backend.option()));
    assert_eq!(code, 1);
    for expected in [
        "IPv4: chain MAILLE_OUTBOUND is missing",
        "IPv6: chain MAILLE_INBOUND is missing",
        "IPv6: the route for",
    ] {
        assert!(differs.contains(expected), "{differs}");
    }
}

#[test]
fn what_stands_in_the_way_is_named_with_its_remedy() {
    let Some(world) = World::new() else { return };
    let check = |wrapper: &str, arguments: &str, code: i32, expected: &[&str]| {
        let found = world.init_by(wrapper, arguments);
        assert_eq!(found.0, code, "`{wrapper} {arguments}`: {}", found.2);
        for expected in expected {
            assert!(
                found.2.contains(expected),
                "`{wrapper} {arguments}`: {}",
                found.2
            );
        }
        assert!(
            world.backends_in_use().is_empty(),
            "`{wrapper} {arguments}` left something behind"
        );
    };
    let user = format!("setpriv --reuid {PROXY} --regid {PROXY} --clear-groups");
    check(&user, "", 3, &["CAP_NET_ADMIN", "run as root"]);
    check(&user, "--check", 3, &["CAP_NET_ADMIN"]);
    check(&user, "--simulate", 0, &[]);
    check(
        "env PATH=/nowhere",
        "",
        4,
        &["`iptables-save` was not found", "install iptables"],
    );
    check("", "--skip-sources 300.0.0.0/8", 2, &["--skip-sources"]);
    check("", "--inbound-ports 80", 2, &["--mode=host", "--help"]);
    world.here("ip route add 240.0.0.0/5 dev wire");
    check("", "", 6, &["240.0.0.0/5", "dev wire", "--no-routes"]);
    world.here("ip route del 240.0.0.0/5");
    world.here("ip link set lo down");
    check("", "", 6, &["`lo` is down", "ip link set lo up"]);
}

#[test]
fn rules_that_only_the_kernel_refuses_leave_no_route_that_says_they_are_there() {
    let Some(world) = World::new() else { return };
    // The nft variant tests without the kernel.
    let refuses = "#!/bin/sh\ncat > /dev/null\ncase \"$*\" in *--test*) ;; *) exit 4 ;; esac\n";
    let tools = tempfile::tempdir().unwrap();
    let program = tools.path().join("ip6tables-restore");
    std::fs::write(&program, refuses).unwrap();
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    let path = std::env::var("PATH").unwrap();
    let wrapper = format!("env PATH={}:{path}", tools.path().display());
    let (code, _, said) = world.init_by(&wrapper, "");
    assert_eq!(code, 6, "{said}");
    let half = "the IPv4 rules were installed, but the IPv6 rules were not";
    assert!(said.contains(half), "{said}");
    assert_eq!(world.here("ip -6 route show proto 74"), "");
}

#[test]
fn ipv6_is_left_out_where_it_is_off_and_refused_where_it_is_live_without_tools() {
    let Some(world) = World::new() else { return };
    // A PATH with everything but ip6tables.
    let tools = tempfile::tempdir().unwrap();
    for tool in ["ip", "iptables-save", "iptables-restore"] {
        let found = world.here(&format!("which {tool}"));
        std::os::unix::fs::symlink(found.trim(), tools.path().join(tool)).unwrap();
    }
    let without = format!("env PATH={}", tools.path().display());
    let (code, _, said) = world.init_by(&without, "");
    assert_eq!(code, 4, "{said}");
    assert!(
        said.contains("IPv6 is in use but cannot be redirected")
            && said.contains("--ipv6=off")
            && said.contains("config.maille.dev/ipv6"),
        "{said}"
    );
    assert!(world.backends_in_use().is_empty(), "nothing is half done");

    let (code, _, said) = world.init_by(&without, "--ipv6 off");
    assert_eq!(code, 0, "{said}");
    world.set("--remove");

    world.here("sysctl -q -w net.ipv6.conf.all.disable_ipv6=1");
    let (code, _, said) = world.init_by(&without, "");
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("IPv6 is disabled"), "{said}");
    let (code, _, said) = world.init_by(&without, "--ipv6 on");
    assert_eq!(code, 4, "{said}");
}
