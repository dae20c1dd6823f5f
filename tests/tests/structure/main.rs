//! Structure tests: the dependencies and the size of each crate, the order of modules, and the size
//! of folders. Test code is exempt.

mod coverage;
mod manifests;
mod rules;
mod samples;
mod source;

use maille_tests::binaries::repository;

use source::Crate;

/// The crates whose `lib.rs` lists its modules leaves first. Each of the others is one subsystem.
const LAYERED: [&str; 12] = [
    "xds-api",
    "controller",
    "controller/core",
    "proxy",
    "proxy/rules",
    "proxy/core",
    "proxy/control",
    "proxy/wire",
    "proxy/data-path",
    "init",
    "cli",
    "cli/core",
];
/// An edit recompiles its whole crate before any unit test can run.
const MAX_CRATE_LINES: usize = 30_000;

fn load(folder: &str) -> Crate {
    Crate::load(folder, &|path| {
        std::fs::read_to_string(repository(path)).ok()
    })
}

fn product() -> Vec<Crate> {
    manifests::product()
        .iter()
        .map(|it| load(&it.folder()))
        .collect()
}

fn assert_none(violations: impl IntoIterator<Item = String>) {
    let violations = Vec::from_iter(violations);
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn modules_use_only_modules_listed_above_them() {
    assert_none(LAYERED.map(load).iter().flat_map(rules::module_order));
}

#[test]
fn the_cli_names_kube_only_in_its_kubernetes_module() {
    let libraries = ["kube", "k8s_openapi"].map(|name| (name, &["cli/core/src/kubernetes"][..]));
    assert_none(rules::library_use(&[load("cli/core")], &libraries));
}

#[test]
fn no_crate_is_too_large() {
    for source in product() {
        let lines: usize = source.files.iter().map(|file| file.lines).sum();
        let path = &source.files[0].path;
        assert!(
            lines <= MAX_CRATE_LINES,
            "the crate of {path} has {lines} lines; split it"
        );
    }
}

#[test]
fn no_folder_has_more_than_25_modules() {
    assert_none(rules::folder_sizes(&product(), 25));
}
