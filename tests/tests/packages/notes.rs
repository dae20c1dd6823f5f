//! The release notes, which are one section of the changelog.

use std::fs;
use std::process::Command;

use maille_tests::binaries::repository;

use super::{copy_files, error_of, run};

const CHANGELOG: &str = "# Changelog

## 1.2.10 (unreleased)

### Fixed

```sh
## A comment
```

## 1.2.3

## 1.2.2

### Added

## 1.2.1

The first release.
";

#[test]
fn the_notes_are_one_section_that_is_not_empty() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    copy_files(&["cli/packaging"], root);
    let manifest = "[workspace.package]\nversion = \"1.2.10\"\n";
    fs::write(root.join("Cargo.toml"), manifest).unwrap();
    fs::write(root.join("CHANGELOG.md"), CHANGELOG).unwrap();
    let notes = || Command::new(root.join("cli/packaging/notes"));

    assert_eq!(run(&mut notes()), "### Fixed\n\n```sh\n## A comment\n```\n");
    for version in ["1.2.1", "v1.2.1"] {
        assert_eq!(run(notes().arg(version)), "The first release.\n");
    }
    for (version, expected) in [
        ("1.2", "has no section '## 1.2'"),
        ("1.2.2", "is empty"),
        ("1.2.3", "is empty"),
    ] {
        let error = error_of(notes().arg(version));
        assert!(error.contains(expected), "{version}: {error}");
    }
}

#[test]
fn the_current_version_has_notes() {
    run(&mut Command::new(repository("cli/packaging/notes")));
}
