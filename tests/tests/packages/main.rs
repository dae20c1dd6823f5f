//! The Debian packages: contents, installation and removal, systemd units and examples. `systemd`
//! runs them under systemd. `images`, `dist`, `licenses`, `macos`, `notes` and `registry` cover the
//! rest of a release.
#![allow(clippy::unwrap_used)]

mod dist;
mod images;
mod licenses;
mod macos;
mod notes;
mod registry;
mod systemd;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use maille_tests::binaries::{Binaries, repository};
use maille_tests::tier::skip;

/// Every installed unit.
const UNITS: [&str; 6] = [
    "maille-controller",
    "maille-proxy",
    "maille-agent",
    "maille-init",
    "maille-init-watch",
    "maille-gateway",
];
/// The UID by which `maille-init` recognizes the sidecar.
const PROXY_UID: &str = "2740";

/// Runs a command, asserts that it succeeds, and returns its stdout.
fn run(command: &mut Command) -> String {
    let output = output_of(command);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        output.status.success(),
        "{command:?} exited with {}:\n{}{}",
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}

/// Runs a command, asserts that it fails, and returns its stderr.
fn error_of(command: &mut Command) -> String {
    let output = output_of(command);
    assert!(!output.status.success(), "{command:?} succeeded");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Copies files and directories of the repository to the same paths below `root`.
fn copy_files(paths: &[&str], root: &Path) {
    run(Command::new("cp")
        .args(["--recursive", "--parents"])
        .args(paths)
        .arg(root)
        .current_dir(repository("")));
}

fn output_of(command: &mut Command) -> Output {
    let started = command.output();
    started.unwrap_or_else(|error| panic!("{command:?} cannot be started: {error}"))
}

/// Packages the binaries under test, without compression, and returns the paths by package name.
fn build(out: &Path) -> BTreeMap<String, PathBuf> {
    let cli = Binaries::get().cli();
    let script = repository("cli/packaging/deb");
    let printed = run(Command::new(script)
        .arg(cli.parent().unwrap())
        .arg(out)
        .arg("none"));
    let packages = printed.lines().map(PathBuf::from);
    let named = packages.map(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        let name = name.split('_').next().unwrap_or_default().to_owned();
        (name, path)
    });
    named.collect()
}

fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

#[test]
fn packages_are_complete_and_reproducible() {
    if !is_installed("dpkg-deb") {
        return skip("there is no dpkg-deb");
    }
    let directory = tempfile::tempdir().unwrap();
    let packages = build(&directory.path().join("one"));
    let names: Vec<&str> = packages.keys().map(String::as_str).collect();
    assert_eq!(names, ["maille", "maille-controller", "maille-proxy"]);
    for (name, path) in build(&directory.path().join("two")) {
        let same = fs::read(&path).unwrap() == fs::read(&packages[&name]).unwrap();
        assert!(same, "{name} is not reproducible");
        fs::remove_file(path).unwrap();
    }
    for (name, path) in &packages {
        let field = |field: &str| run(Command::new("dpkg-deb").arg("--field").arg(path).arg(field));
        assert_eq!(field("Package").trim(), name);
        assert_eq!(field("Version").trim(), env!("CARGO_PKG_VERSION"));
        let contents = run(Command::new("dpkg-deb").arg("--contents").arg(path));
        for line in contents.lines() {
            assert!(line.contains(" root/root "), "{name}: {line}");
        }
        for doc in ["copyright", "changelog.gz"] {
            let file = format!("./usr/share/doc/{name}/{doc}");
            assert!(contents.contains(&file), "{name} has no {file}");
        }
    }
    let control = |name: &str, file: &str| {
        let mut command = Command::new("dpkg-deb");
        run(command.arg("--info").arg(&packages[name]).arg(file))
    };
    let sums = control("maille", "md5sums");
    assert_eq!(
        sums.lines()
            .filter(|line| line.ends_with("  usr/bin/maille"))
            .count(),
        1
    );
}

#[test]
fn unpacked_binaries_run_and_units_and_examples_are_valid() {
    if !is_installed("dpkg-deb") {
        return skip("there is no dpkg-deb");
    }
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("root");
    for path in build(&directory.path().join("packages")).values() {
        run(Command::new("dpkg-deb").arg("-x").arg(path).arg(&root));
        fs::remove_file(path).unwrap();
    }
    let program = |name: &str| Command::new(root.join("usr/bin").join(name));
    for name in ["maille", "maille-controller", "maille-proxy", "maille-init"] {
        let text = run(program(name).arg("--version"));
        assert_eq!(text.trim(), format!("{name} {}", env!("CARGO_PKG_VERSION")));
    }
    for (name, example) in [
        ("maille-controller", "controller.yaml"),
        ("maille-proxy", "proxy.yaml"),
        ("maille-proxy", "proxy-shared.yaml"),
        ("maille-proxy", "gateway.yaml"),
    ] {
        let file = root.join(format!("usr/share/doc/{name}/examples/{example}"));
        run(program(name).arg("check-config").arg("--config").arg(file));
    }
    let completions = root.join("usr/share/bash-completion/completions/maille");
    assert!(fs::read_to_string(completions).unwrap().contains("_maille"));
    for (page, title) in [
        ("man1/maille.1.gz", ".TH maille 1 "),
        ("man1/maille-proxy.1.gz", ".TH maille-proxy 1 "),
        ("man1/maille-ca-revoke.1.gz", ".TH maille-ca-revoke 1 "),
        ("man8/maille-controller.8.gz", ".TH maille-controller 8 "),
        ("man8/maille-proxy.8.gz", ".TH maille-proxy 8 "),
        ("man8/maille-init.8.gz", ".TH maille-init 8 "),
    ] {
        let text = run(Command::new("zcat").arg(root.join("usr/share/man").join(page)));
        assert!(text.contains(title), "{page}: {text}");
    }
    check_init_options(&root);
    check_units(&root);
}

/// Simulates the commands of `maille-init.service` with the options that its config file suggests.
fn check_init_options(root: &Path) {
    let unit = fs::read_to_string(root.join("lib/systemd/system/maille-init.service")).unwrap();
    let start_command = unit_value(&unit, "ExecStart");
    assert!(
        start_command.contains(&format!("--proxy-uid {PROXY_UID} ")),
        "{start_command}"
    );
    assert_eq!(unit_value(&unit, "ExecReload"), start_command);
    let suggested =
        fs::read_to_string(root.join("usr/share/doc/maille-proxy/examples/init.conf")).unwrap();
    let suggested = suggested
        .lines()
        .find_map(|line| line.strip_prefix("#MAILLE_INIT_OPTIONS=\""));
    let suggested = suggested.unwrap().trim_end_matches('"');
    let resolver = root.join("resolv.conf");
    fs::write(&resolver, "nameserver 192.0.2.53\n").unwrap();
    let start_command = start_command.replace("$MAILLE_INIT_OPTIONS", suggested);
    let words = start_command.split_whitespace().skip(1);
    let rules = run(Command::new(root.join("usr/bin/maille-init"))
        .args(words)
        .arg("--resolv-conf")
        .arg(resolver)
        .arg("--proxy-config")
        .arg(root.join("usr/share/doc/maille-proxy/examples/proxy.yaml"))
        .arg("--simulate"));
    for part in ["2740", "240.0.0.0/4", "8080", "192.0.2.53"] {
        assert!(rules.contains(part), "no {part} in:\n{rules}");
    }
}

/// Returns the value of `key=` in a unit.
fn unit_value<'a>(unit: &'a str, key: &str) -> &'a str {
    let lines = unit.lines().filter_map(|line| line.strip_prefix(key));
    let mut values = lines.filter_map(|rest| rest.strip_prefix('='));
    let value = values.next();
    value.unwrap_or_else(|| panic!("no {key}= in:\n{unit}"))
}

/// Checks the users and limits in the units, and has systemd verify them.
fn check_units(root: &Path) {
    let units = root.join("lib/systemd/system");
    let read = |name: &str| fs::read_to_string(units.join(format!("{name}.service"))).unwrap();
    for name in UNITS {
        let unit = read(name);
        assert_eq!(unit_value(&unit, "NoNewPrivileges"), "yes", "{name}");
        assert_eq!(unit_value(&unit, "ProtectSystem"), "strict", "{name}");
        let program = unit_value(&unit, "ExecStart")
            .split_whitespace()
            .next()
            .unwrap();
        assert!(
            root.join(program.trim_start_matches('/')).is_file(),
            "{name}: {program} is not installed"
        );
    }
    // Failed units are restarted indefinitely.
    for name in UNITS {
        assert_eq!(
            unit_value(&read(name), "StartLimitIntervalSec"),
            "0",
            "{name}"
        );
    }
    // These have keys in memory, so they must not dump core.
    for name in [
        "maille-controller",
        "maille-proxy",
        "maille-agent",
        "maille-gateway",
    ] {
        assert_eq!(unit_value(&read(name), "LimitCORE"), "1", "{name}");
    }
    let proxy = read("maille-proxy");
    assert_eq!(unit_value(&proxy, "User"), "maille-proxy");
    assert_eq!(
        unit_value(&proxy, "ConditionPathExists"),
        "/etc/maille/proxy.yaml"
    );
    let seconds: u32 = unit_value(&proxy, "TimeoutStopSec").parse().unwrap();
    // Deregistration, the default `drainDelay` and `drainTimeout`, late requests, and task
    // shutdown.
    assert!(
        seconds > 5 + 1 + 30 + 2 + 2,
        "{seconds} s is too short for a drain"
    );
    let sockets: u32 = unit_value(&proxy, "FileDescriptorStoreMax")
        .parse()
        .unwrap();
    // By default there are two sockets for each of 64 workers, and four for DNS.
    assert!(
        sockets >= 2 * 64 + 4,
        "{sockets} descriptors are too few for the store"
    );
    // Both have the workload's key, so both need the same hardening.
    let hardening = |unit: &str| {
        let (_, rest) = unit.split_once("NoNewPrivileges=").unwrap();
        rest.split_once("[Install]").unwrap().0.to_owned()
    };
    let agent = read("maille-agent");
    assert_eq!(hardening(&agent), hardening(&proxy));
    assert_eq!(unit_value(&proxy, "CapabilityBoundingSet"), "CAP_NET_RAW");
    assert_eq!(unit_value(&agent, "CapabilityBoundingSet"), "");
    assert_eq!(unit_value(&agent, "Conflicts"), "maille-proxy.service");
    // Time sync and network targets may wait for DNS, which these units serve if it is redirected.
    // That would deadlock.
    for unit in [&proxy, &agent] {
        let after = unit_value(unit, "After");
        let waits = ["time-sync", "online"].map(|target| after.contains(target));
        assert_eq!(waits, [false, false], "{after}");
        // At boot, services that need DNS wait until these units are ready.
        assert_eq!(unit_value(unit, "Type"), "notify");
        assert_eq!(unit_value(unit, "Before"), "nss-lookup.target");
    }
    if !is_installed("systemd-analyze") {
        return skip("there is no systemd-analyze");
    }
    // The units' programs must exist, and maille-init.service stops through a shell.
    fs::create_dir_all(root.join("bin")).unwrap();
    fs::copy("/bin/sh", root.join("bin/sh")).unwrap();
    // Copy only the system's targets and slices, which the units refer to.
    let system = Path::new("/lib/systemd/system");
    for entry in fs::read_dir(system).unwrap() {
        let path = entry.unwrap().path();
        let kind = path.extension().and_then(|kind| kind.to_str());
        if matches!(kind, Some("target" | "slice")) {
            let text = fs::read(&path).unwrap_or_default();
            fs::write(units.join(path.file_name().unwrap()), text).unwrap();
        }
    }
    let services = UNITS.map(|name| format!("{name}.service"));
    let backup = ["maille-backup.service", "maille-backup.timer"];
    for name in services.iter().map(String::as_str).chain(backup) {
        let output = output_of(
            Command::new("systemd-analyze")
                .arg("verify")
                .arg("--man=no")
                .arg(format!("--root={}", root.display()))
                .arg(name),
        );
        let text = String::from_utf8_lossy(&output.stderr);
        // systemd before 254 has no restart backoff.
        let is_new =
            |line: &&str| line.contains("RestartSteps") || line.contains("RestartMaxDelay");
        let text: Vec<&str> = text.lines().filter(|line| !is_new(line)).collect();
        let text = text.join("\n");
        // It only warns about settings that it does not understand.
        assert!(
            output.status.success() && !text.contains(name),
            "{name}: {text}"
        );
    }
}

#[test]
fn packages_install_without_starting_anything_and_purge_without_a_trace() {
    if !is_installed("dpkg") {
        return skip("there is no dpkg");
    }
    if !rustix::process::geteuid().is_root() {
        return skip("packages are installed by root alone");
    }
    let directory = tempfile::tempdir().unwrap();
    let packages = build(&directory.path().join("packages"));
    let root = directory.path().join("root");
    for needed in ["var/lib/dpkg/info", "var/lib/dpkg/updates", "etc"] {
        fs::create_dir_all(root.join(needed)).unwrap();
    }
    fs::write(root.join("var/lib/dpkg/status"), "").unwrap();
    fs::write(root.join("etc/passwd"), "root:x:0:0::/root:/bin/sh\n").unwrap();
    fs::write(root.join("etc/group"), "root:x:0:\n").unwrap();
    fs::write(root.join("etc/shadow"), "root:*:19000:0:99999:7:::\n").unwrap();
    fs::write(root.join("etc/gshadow"), "root:*::\n").unwrap();
    // `DPKG_ROOT` tells the scripts where to work on the host. A chroot would need a whole system.
    let dpkg = || {
        let mut command = Command::new("dpkg");
        command
            .arg(format!("--root={}", root.display()))
            .args(["--force-script-chrootless", "--force-depends"]);
        command
    };
    run(dpkg().arg("--install").arg(&packages["maille-controller"]));
    assert!(
        root.join("etc/maille").is_dir(),
        "no directory for controller.yaml"
    );
    run(dpkg().arg("--install").args(packages.values()));
    let users = fs::read_to_string(root.join("etc/passwd")).unwrap();
    let sidecar = format!("maille-proxy:x:{PROXY_UID}:");
    assert!(
        users.contains(&sidecar) && users.contains("\nmaille:x:"),
        "{users}"
    );
    let mode = |path: &str| {
        use std::os::unix::fs::PermissionsExt as _;
        let metadata = fs::metadata(root.join(path)).unwrap();
        metadata.permissions().mode() & 0o777
    };
    assert_eq!(mode("var/lib/maille"), 0o700);
    let wants_dir = root.join("etc/systemd/system/multi-user.target.wants");
    let enabled = |unit: &str| wants_dir.join(format!("{unit}.service")).is_symlink();
    assert_eq!(UNITS.map(enabled), [true, true, false, false, false, false]);
    let timers = root.join("etc/systemd/system/timers.target.wants");
    assert!(timers.join("maille-backup.timer").is_symlink());

    // Reinstall, as an upgrade does. The user's changes must be kept.
    let options = root.join("etc/maille/init.conf");
    fs::write(&options, "MAILLE_INIT_OPTIONS=\"--dns all\"\n").unwrap();
    fs::write(root.join("etc/maille/proxy.yaml"), "workload: {}\n").unwrap();
    run(dpkg().arg("--install").args(packages.values()));
    assert!(fs::read_to_string(&options).unwrap().contains("--dns all"));

    run(dpkg().arg("--remove").args(packages.keys()));
    assert!(options.exists() && root.join("var/lib/maille").exists());
    // Without backups, no key is kept.
    fs::create_dir(root.join("var/lib/maille/secrets")).unwrap();
    fs::write(root.join("var/lib/maille/secrets/kek"), "").unwrap();
    run(dpkg().arg("--purge").args(packages.keys()));
    assert!(!root.join("var/lib/maille-backup-keys").exists());
    assert!(!timers.join("maille-backup.timer").is_symlink());
    for gone in ["etc/maille", "var/lib/maille", "usr", "lib"] {
        assert!(!root.join(gone).exists(), "{gone} was not removed");
    }
    assert!(!UNITS.map(enabled).contains(&true));
}
