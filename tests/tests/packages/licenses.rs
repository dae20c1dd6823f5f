//! The licences that the packages, the archives and the images carry.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use maille_tests::binaries::{Binaries, repository};
use maille_tests::tier::skip;

use super::dist::IMAGES;
use super::images::unpack;
use super::{build, copy_files, error_of, is_installed, run};

/// Components that no list of crates shows, each with a phrase of its licence.
const PHRASES: [(&str, &str); 12] = [
    ("Envoy's API", "The Envoy Project Authors"),
    ("Protocol Buffers", "Copyright 2008 Google Inc."),
    ("AWS-LC", "The OpenSSL Project"),
    ("fiat-crypto", "the fiat-crypto authors"),
    ("jemalloc", "Jason Evans"),
    ("Zstandard", "For Zstandard software"),
    ("httprouter", "Julien Schmidt"),
    ("spin", "Mathijs van de Nes"),
    ("std", "Copyright notices for The Rust Standard Library"),
    ("glibc", "The GNU C Library is free software"),
    ("the LGPL", "Version 2.1, February 1999"),
    ("libgcc", "GCC RUNTIME LIBRARY EXCEPTION"),
];

/// The crates that must have a licence, as `NAME-VERSION`.
static CRATES: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let (declared, compiled) = (declared_crates(), compiled_crates());
    assert!(declared.len() > 100, "{declared:?}");
    assert!(compiled.len() > 50, "{compiled:?}");
    &declared | &compiled
});

/// Returns the third-party dependencies of the four programs.
fn declared_crates() -> BTreeSet<String> {
    let tree = run(Command::new("cargo")
        .args(["tree", "--locked", "--color=never", "--prefix=none"])
        .args(["--edges=normal,no-proc-macro", "--package=maille"])
        .args(IMAGES.map(|name| format!("--package={name}")))
        .current_dir(repository("")));
    tree.lines()
        .filter(|line| !line.is_empty() && !line.contains(" (/"))
        .map(|line| line.trim_end_matches(" (*)").replace(" v", "-"))
        .collect()
}

/// Returns the crates whose source paths appear in the binaries. This list does not rely on cargo.
fn compiled_crates() -> BTreeSet<String> {
    let paths = run(Command::new("grep")
        .args(["-ahoE", "registry/src/[^/]+/[a-zA-Z0-9_.+-]+/"])
        .args(Binaries::get().all())
        .env("LC_ALL", "C"));
    let crates = paths.lines().filter_map(|path| path.split('/').nth(3));
    // Only a build with the tests' features has the lexer of prost-reflect's text format.
    let released = crates.filter(|name| !name.starts_with("logos-"));
    released.map(str::to_owned).collect()
}

/// Checks that a `copyright` file covers all that the binaries link.
pub(super) fn check_copyright(path: &Path) {
    let file = path.display();
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"));
    let covered: BTreeSet<String> = text
        .lines()
        .filter_map(|line| line.strip_prefix("Used by ")?.split(',').next())
        .map(|name| name.replace(" v", "-"))
        .collect();
    let absent: Vec<&String> = CRATES.difference(&covered).collect();
    assert!(absent.is_empty(), "{file} has no licence of {absent:?}");
    for (component, phrase) in PHRASES {
        assert!(text.contains(phrase), "{file} lacks {component}");
    }
    assert_eq!(text.lines().find(|line| line.starts_with("MISSING")), None);
}

/// Checks that an unpacked `maille-init` image has the licences of the files from Debian.
pub(super) fn check_debian_licenses(root: &Path) {
    for package in ["iptables", "nftables", "libc6", "libmnl0", "libgmp10"] {
        check_debian_package(root, package);
    }
}

fn check_debian_package(root: &Path, package: &str) {
    for file in [
        format!("usr/share/doc/{package}/copyright"),
        format!("var/lib/dpkg/status.d/{package}"),
        "usr/share/common-licenses/GPL-2".to_owned(),
        "usr/share/common-licenses/LGPL-3".to_owned(),
    ] {
        assert!(root.join(&file).is_file(), "the image has no {file}");
    }
}

#[test]
fn packages_carry_the_licenses_of_all_that_they_link() {
    if !is_installed("dpkg-deb") {
        return skip("there is no dpkg-deb");
    }
    let directory = tempfile::tempdir().unwrap();
    for (name, path) in build(directory.path()) {
        let root = directory.path().join(&name);
        run(Command::new("dpkg-deb").arg("-x").arg(path).arg(&root));
        check_copyright(&root.join(format!("usr/share/doc/{name}/copyright")));
    }
}

#[test]
fn images_carry_the_licenses_of_all_that_they_link_and_copy() {
    if !is_installed("dpkg-query") {
        return skip("there is no dpkg-query");
    }
    let directory = tempfile::tempdir().unwrap();
    run(Command::new(repository("cli/packaging/images"))
        .arg(Binaries::get().directory())
        .arg(directory.path()));
    for name in IMAGES {
        let root = unpack(directory.path(), name);
        check_copyright(&root.join(format!("usr/share/doc/{name}/copyright")));
    }
    check_debian_licenses(&directory.path().join("maille-init"));
    for image in ["maille-controller", "maille-proxy"] {
        check_debian_package(&directory.path().join(image), "ca-certificates");
    }
}

#[test]
fn a_stale_report_fails_the_check_and_marks_the_copyright_file() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    copy_files(&["Cargo.toml", "Cargo.lock", "cli"], root);
    for entry in fs::read_dir(repository("")).unwrap() {
        let entry = entry.unwrap();
        let link = root.join(entry.file_name());
        if !link.exists() && entry.file_name() != "target" {
            symlink(entry.path(), link).unwrap();
        }
    }
    // The scripts look here first, so any use of cargo-about fails.
    fs::create_dir_all(root.join("target/tools/bin")).unwrap();
    symlink("/bin/false", root.join("target/tools/bin/cargo-about")).unwrap();
    let script = |name: &str| Command::new(root.join("cli/packaging").join(name));
    run(script("license-report").arg("check"));

    // Pretend that Cargo.lock has had an update of tokio since the report.
    let path = root.join("cli/packaging/license-report.tsv");
    let report = fs::read_to_string(&path).unwrap();
    fs::write(&path, report.replace("\ttokio\t1.", "\ttokio\t0.")).unwrap();
    let error = error_of(script("license-report").arg("check"));
    assert!(error.contains("run 'make license-report'"), "{error}");
    let copyright = run(script("licenses").arg("x86_64-unknown-linux-gnu"));
    let missing: Vec<&str> = copyright
        .lines()
        .filter_map(|line| line.strip_prefix("MISSING: the licence of "))
        .collect();
    assert!(
        missing.len() == 1 && missing[0].starts_with("tokio-1."),
        "{missing:?}"
    );
}
