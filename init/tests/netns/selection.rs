//! How `maille-init` chooses a backend, and what happens when the choice changes.

use std::{fs, os::unix::fs::PermissionsExt};

use tempfile::TempDir;

use super::{
    backend::Backend,
    fixture::{APP, World},
    rules::FULL,
};

/// How iptables-nft fails on a kernel without the xtables modules.
const NO_XTABLES: &str = "cat > /dev/null
echo 'Warning: Extension owner revision 0 not supported, missing kernel module?' >&2
exit 4";

/// Returns a directory with these shell scripts, and a wrapper that puts it first in `PATH`.
fn shadow(programs: &[&str], script: &str) -> (TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    for program in programs {
        let file = directory.path().join(program);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = std::env::var("PATH").unwrap();
    let wrapper = format!("env PATH={}:{path}", directory.path().display());
    (directory, wrapper)
}

fn assert_redirects(world: &mut World) {
    world.listen_here("127.0.0.1:4740 [::1]:4740");
    for to in ["10.27.0.2:80", "[fd27::2]:80"] {
        let answer = world.ask_here(APP, &format!("tcp {to}"));
        assert!(answer.starts_with("at 4740"), "{to}: {answer}");
    }
}

#[test]
fn nftables_is_used_if_iptables_is_not_installed() {
    let Some(mut world) = World::new() else {
        return;
    };
    let tools = tempfile::tempdir().unwrap();
    for tool in ["ip", "nft"] {
        let found = world.here(&format!("which {tool}"));
        std::os::unix::fs::symlink(found.trim(), tools.path().join(tool)).unwrap();
    }
    let wrapper = format!("env PATH={}", tools.path().display());
    let (code, _, log) = world.init_by(&wrapper, "--backend=iptables");
    assert_eq!(code, 4, "{log}");
    let (code, _, log) = world.init_by(&wrapper, "");
    assert_eq!(
        (code, log.matches("with nftables").count()),
        (0, 2),
        "{log}"
    );
    assert_redirects(&mut world);
}

#[test]
fn nftables_is_used_if_the_kernel_lacks_xtables() {
    let Some(mut world) = World::new() else {
        return;
    };
    let (_tools, wrapper) = shadow(&["iptables-restore", "ip6tables-restore"], NO_XTABLES);
    let (code, _, log) = world.init_by(&wrapper, "--backend=iptables");
    assert_eq!(code, 5, "{log}");
    assert!(log.contains("install nftables"), "{log}");
    let (code, _, log) = world.init_by(&wrapper, "");
    assert_eq!(code, 0, "{log}");
    assert_eq!(world.backends_in_use(), [Backend::Nftables]);
    assert_eq!(world.init_by(&wrapper, "--check").0, 0);
    assert_redirects(&mut world);
}

#[test]
fn a_fallback_removes_the_tables_that_iptables_had_committed() {
    let Some(world) = World::new() else { return };
    // Commits the first table, and rejects a transaction that has a connection mark.
    let script = format!(
        r#"rules=$(cat)
case $rules in *CONNMARK*) ;; *) echo "$rules" | iptables-nft-restore "$@"; exit ;; esac
echo "$rules" | sed /COMMIT/q | iptables-nft-restore "$@"
{NO_XTABLES}"#
    );
    let (_tools, wrapper) = shadow(&["iptables-restore"], &script);
    let (code, _, log) = world.init_by(&wrapper, "--preserve-source --ipv6=off");
    assert_eq!(code, 0, "{log}");
    assert_eq!(world.backends_in_use(), [Backend::Nftables]);
}

#[test]
fn a_wrapper_script_is_not_mistaken_for_another_backend() {
    let hides_version = r#"[ "$1" != --version ] && exec iptables-nft-save "$@""#;
    for script in [r#"exec iptables-nft-save "$@""#, hides_version] {
        let Some(world) = World::new() else { return };
        let (_tools, wrapper) = shadow(&["iptables-save"], script);
        for options in ["", "--dns=all", "--dns=all --check"] {
            let (code, differences, log) = world.init_by(&wrapper, options);
            assert_eq!(code, 0, "`{script}`, `{options}`: {differences}{log}");
        }
    }
}

#[test]
fn switching_backends_leaves_nothing_in_the_old_one() {
    use Backend::{IptablesLegacy as Legacy, IptablesNft as Nft, Nftables};
    let Some(world) = World::new() else { return };
    world.set(FULL);
    // Every ordered pair of backends occurs once.
    for backend in [Legacy, Nftables, Nft, Nftables, Legacy, Nft] {
        let options = format!("{FULL} {}", backend.option());
        let (code, differences, _) = world.init(&format!("{options} --check"));
        assert_eq!(code, 1, "{backend:?}");
        assert!(
            differences.contains("IPv6: unexpected Maille rules in"),
            "{differences}"
        );
        world.set(&options);
        assert_eq!(world.backends_in_use(), [backend]);
        // Without the option, an update stays in the backend that has the rules.
        world.set("");
        assert_eq!(world.backends_in_use(), [backend]);
    }
}

#[test]
fn remove_finds_the_rules_in_every_backend() {
    let Some(world) = World::new() else { return };
    world.set(Backend::Nftables.option());
    world.here("iptables-nft -t mangle -N MAILLE_SOURCE");
    world.here("ip6tables-legacy -t nat -N MAILLE_OUTBOUND");
    assert_eq!(world.backends_in_use(), Backend::ALL);
    world.set("--remove --backend=nftables");
    assert_eq!(world.backends_in_use(), []);
}
