//! Embeds every file of `charts/` in the binary, so that `maille install` renders what Helm would.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> io::Result<()> {
    let crate_dir = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let charts = crate_dir.join("../../charts").canonicalize()?;
    // Cargo scans the directory recursively, so new files trigger a rebuild too.
    println!("cargo::rerun-if-changed={}", charts.display());
    let mut files = Vec::new();
    walk(&charts, &mut files)?;
    files.sort();
    let entry = |file: &PathBuf| {
        let name = file.strip_prefix(&charts).unwrap_or(file);
        format!("({name:?}, include_str!({file:?})),\n")
    };
    let entries: String = files.iter().map(entry).collect();
    let target = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(target.join("charts.rs"), format!("&[\n{entries}]\n"))
}

fn walk(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            walk(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
