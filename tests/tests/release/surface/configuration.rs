//! The fields of both configuration files. The recorded files use every field, and unknown fields
//! are errors, so each file must still be accepted.

use std::process::Command;

use anyhow::ensure;
use maille_tests::binaries::{Binaries, Release};

use super::{Lines, add_key_paths, check};

#[test]
fn no_configuration_field_is_gone() -> anyhow::Result<()> {
    let release = Release::LAST;
    let binaries = Binaries::get();
    let mut lines = Lines::new();
    for entry in std::fs::read_dir(release.recording("config"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let binary = if name.starts_with("proxy") {
            binaries.proxy()
        } else {
            binaries.controller()
        };
        let output = Command::new(binary)
            .args(["check-config", "--config"])
            .arg(entry.path())
            .output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{name} of {} is rejected: {errors}",
            release.version
        );
        let resolved = serde_saphyr::from_str(&String::from_utf8(output.stdout)?)?;
        add_key_paths(&mut lines, &format!("{name} "), &resolved);
    }
    check("configuration", &lines)
}
