//! Structure tests: the module order of each crate, the folders that may use the large libraries,
//! and the size of folders. `#[cfg(test)]` code is exempt.

mod rules;
mod samples;
mod source;

use maille_tests::binaries::repository;

use source::Crate;

const CRATES: [&str; 5] = ["xds-api", "controller", "proxy", "init", "cli"];

const KUBERNETES_MODULES: &[&str] = &["controller/src/k8s", "cli/src/kubernetes"];

/// Each large library, and the modules that may name it.
const LIBRARIES: [(&str, &[&str]); 4] = [
    ("kube", KUBERNETES_MODULES),
    ("k8s_openapi", KUBERNETES_MODULES),
    ("openraft", &["controller/src/raft"]),
    ("sled", &["controller/src/store"]),
];

fn product() -> [Crate; 5] {
    let read = |path: &str| std::fs::read_to_string(repository(path)).ok();
    CRATES.map(|name| Crate::load(name, &read))
}

fn assert_none(violations: impl IntoIterator<Item = String>) {
    let violations = Vec::from_iter(violations);
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn modules_use_only_modules_listed_above_them() {
    assert_none(product().iter().flat_map(rules::module_order));
}

#[test]
fn large_libraries_are_named_only_in_their_folders() {
    assert_none(rules::library_use(&product(), &LIBRARIES));
}

#[test]
fn no_folder_has_more_than_25_modules() {
    assert_none(rules::folder_sizes(&product(), 25));
}
