//! How `maille-init` chooses a backend, and what happens when the choice changes.

use std::{fs, os::unix::fs::PermissionsExt};

use tempfile::TempDir;

use super::{
    backend::Backend,
    fixture::{APP, TestNetwork},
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

fn assert_redirects(net: &mut TestNetwork) {
    net.listen_local("127.0.0.1:4740 [::1]:4740");
    for to in ["10.27.0.2:80", "[fd27::2]:80"] {
        let reply = net.probe_local(APP, &format!("tcp {to}"));
        assert!(reply.starts_with("at 4740"), "{to}: {reply}");
    }
}

#[test]
fn nftables_is_used_if_iptables_is_not_installed() {
    let Some(mut net) = TestNetwork::new() else {
        return;
    };
    let tools = tempfile::tempdir().unwrap();
    for tool in ["ip", "nft"] {
        let found = net.exec(&format!("which {tool}"));
        std::os::unix::fs::symlink(found.trim(), tools.path().join(tool)).unwrap();
    }
    let wrapper = format!("env PATH={}", tools.path().display());
    let (code, _, log) = net.init_with(&wrapper, "--backend=iptables");
    assert_eq!(code, 4, "{log}");
    let (code, _, log) = net.init_with(&wrapper, "");
    assert_eq!(
        (code, log.matches("with nftables").count()),
        (0, 2),
        "{log}"
    );
    assert_redirects(&mut net);
}

#[test]
fn nftables_is_used_if_the_kernel_lacks_xtables() {
    let Some(mut net) = TestNetwork::new() else {
        return;
    };
    let (_tools, wrapper) = shadow(&["iptables-restore", "ip6tables-restore"], NO_XTABLES);
    let (code, _, log) = net.init_with(&wrapper, "--backend=iptables");
    assert_eq!(code, 5, "{log}");
    assert!(log.contains("install nftables"), "{log}");
    let (code, _, log) = net.init_with(&wrapper, "");
    assert_eq!(code, 0, "{log}");
    assert_eq!(net.backends_in_use(), [Backend::Nftables]);
    assert_eq!(net.init_with(&wrapper, "--check").0, 0);
    assert_redirects(&mut net);
}

#[test]
fn a_fallback_removes_the_tables_that_iptables_had_committed() {
    let Some(net) = TestNetwork::new() else {
        return;
    };
    // Commits the first table, and rejects a transaction that has a connection mark.
    let script = format!(
        r#"rules=$(cat)
case $rules in *CONNMARK*) ;; *) echo "$rules" | iptables-nft-restore "$@"; exit ;; esac
echo "$rules" | sed /COMMIT/q | iptables-nft-restore "$@"
{NO_XTABLES}"#
    );
    let (_tools, wrapper) = shadow(&["iptables-restore"], &script);
    let (code, _, log) = net.init_with(&wrapper, "--preserve-source --ipv6=off");
    assert_eq!(code, 0, "{log}");
    assert_eq!(net.backends_in_use(), [Backend::Nftables]);
}

#[test]
fn a_wrapper_script_is_not_mistaken_for_another_backend() {
    let hides_version = r#"[ "$1" != --version ] && exec iptables-nft-save "$@""#;
    for script in [r#"exec iptables-nft-save "$@""#, hides_version] {
        let Some(net) = TestNetwork::new() else {
            return;
        };
        let (_tools, wrapper) = shadow(&["iptables-save"], script);
        for options in ["", "--dns=all", "--dns=all --check"] {
            let (code, differences, log) = net.init_with(&wrapper, options);
            assert_eq!(code, 0, "`{script}`, `{options}`: {differences}{log}");
        }
    }
}

#[test]
fn switching_backends_leaves_nothing_in_the_old_one() {
    use Backend::{IptablesLegacy as Legacy, IptablesNft as Nft, Nftables};
    let Some(net) = TestNetwork::new() else {
        return;
    };
    net.install(FULL);
    // Every ordered pair of backends occurs once.
    for backend in [Legacy, Nftables, Nft, Nftables, Legacy, Nft] {
        let options = format!("{FULL} {}", backend.option());
        let (code, differences, _) = net.init(&format!("{options} --check"));
        assert_eq!(code, 1, "{backend:?}");
        assert!(
            differences.contains("IPv6: unexpected Maille rules in"),
            "{differences}"
        );
        net.install(&options);
        assert_eq!(net.backends_in_use(), [backend]);
        // Without the option, an update stays in the backend that has the rules.
        net.install("");
        assert_eq!(net.backends_in_use(), [backend]);
    }
}

#[test]
fn remove_finds_the_rules_in_every_backend() {
    let Some(net) = TestNetwork::new() else {
        return;
    };
    net.install(Backend::Nftables.option());
    net.exec("iptables-nft -t mangle -N MAILLE_SOURCE");
    net.exec("ip6tables-legacy -t nat -N MAILLE_OUTBOUND");
    assert_eq!(net.backends_in_use(), Backend::ALL);
    net.install("--remove --backend=nftables");
    assert_eq!(net.backends_in_use(), []);
}
