//! The rules for the dependencies of the workspace's crates.

use std::path::PathBuf;
use std::process::Command;

use maille_tests::binaries::repository;
use serde::Deserialize;

/// The crates that other programs may link. They have no IO.
const SHARED: [&str; 5] = [
    "xds-api",
    "controller/resources",
    "controller/model",
    "controller/ingress",
    "proxy/rules",
];
/// The scaffolding of the controller and the proxy. It has IO, so no shared crate may link it.
const PROCESS: &str = "xds-api/process";

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
pub(crate) struct Package {
    manifest_path: PathBuf,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    /// `None` for a normal dependency.
    kind: Option<String>,
    path: Option<PathBuf>,
}

impl Package {
    pub(crate) fn folder(&self) -> String {
        relative(&self.manifest_path.with_file_name(""))
    }

    fn linked(&self) -> impl Iterator<Item = &Dependency> {
        self.dependencies.iter().filter(|it| it.kind.is_none())
    }
}

fn relative(path: &std::path::Path) -> String {
    let folder = path
        .strip_prefix(repository(""))
        .expect("a member is in the repository");
    folder.display().to_string()
}

fn members() -> Vec<Package> {
    let mut cargo = Command::new(env!("CARGO"));
    let cargo = cargo.args(["metadata", "--no-deps", "--format-version=1"]);
    let output = cargo
        .current_dir(repository(""))
        .output()
        .expect("cargo has built this test");
    let metadata: Metadata =
        serde_json::from_slice(&output.stdout).expect("the manifests are valid");
    metadata.packages
}

/// Returns the crates outside `tests`.
pub(crate) fn product() -> Vec<Package> {
    let mut packages = members();
    packages.retain(|it| !it.folder().starts_with("tests"));
    packages
}

#[test]
fn each_large_library_has_its_own_crate() {
    let packages = product();
    for (library, expected) in [
        ("openraft", &["controller/raft"][..]),
        ("sled", &["controller/store"]),
        ("kube", &["cli/core", "controller/k8s"]),
        ("k8s-openapi", &["cli/core", "controller/k8s"]),
    ] {
        let users = packages
            .iter()
            .filter(|it| it.linked().any(|it| it.name == library));
        let mut users = Vec::from_iter(users.map(Package::folder));
        users.sort();
        assert_eq!(users, expected, "the users of {library}");
    }
}

#[test]
fn programs_share_only_process_and_the_crates_without_io() {
    let program = |folder: &str| folder.split('/').next().map(str::to_owned);
    for package in product() {
        let user = package.folder();
        for used in package
            .linked()
            .filter_map(|it| it.path.as_deref().map(relative))
        {
            let is_own = program(&user) == program(&used) || used == PROCESS;
            let is_allowed = SHARED.contains(&&*used) || (is_own && !SHARED.contains(&&*user));
            assert!(is_allowed, "{user} links {used}");
        }
    }
}
