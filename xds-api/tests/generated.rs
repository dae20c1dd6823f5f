//! Checks that the generated code matches the `.proto` files.

#![allow(clippy::unwrap_used)]

#[path = "../examples/generate/code.rs"]
mod code;

use std::collections::BTreeMap;
use std::path::Path;

fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if path.is_dir() {
            let inner = contents(&path).into_iter();
            files.extend(inner.map(|(inner, bytes)| (format!("{name}/{inner}"), bytes)));
        } else {
            files.insert(name, std::fs::read(&path).unwrap());
        }
    }
    files
}

#[test]
fn generated_code_is_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("generated");
    if target.exists() {
        std::fs::remove_dir_all(&target).unwrap();
    }
    std::fs::create_dir_all(&target).unwrap();
    code::generate(&root.join("proto"), &target).unwrap();
    let fresh = contents(&target);
    let checked_in = contents(&root.join("src/generated"));
    let remedy = "run `cargo run -p xds-api --example generate`";
    assert_eq!(
        fresh.keys().collect::<Vec<_>>(),
        checked_in.keys().collect::<Vec<_>>(),
        "files differ: {remedy}"
    );
    for (name, bytes) in &fresh {
        assert!(
            checked_in[name] == *bytes,
            "src/generated/{name} is stale: {remedy}"
        );
    }
}
