//! Finds Maille's other binaries, which are installed in the same directory as this one.

use std::path::PathBuf;

use crate::failure::{Exit, Failure, FailureContext, Outcome};

/// Returns the path of this binary.
pub fn current() -> Outcome<PathBuf> {
    std::env::current_exe().context("cannot find the path of this binary")
}

/// Returns the `target` directory of the source checkout that built this binary, if any.
pub fn target_dir() -> Option<PathBuf> {
    let exe = current().ok()?;
    let target = exe.ancestors().find(|dir| dir.ends_with("target"))?;
    Some(target.to_owned())
}

/// Returns the path of another binary of the same installation. Fails if it is missing.
pub fn locate(name: &str) -> Outcome<PathBuf> {
    let exe = current()?;
    let path = exe.with_file_name(name);
    if path.is_file() {
        return Ok(path);
    }
    let message = format!(
        "cannot find {name} in the same directory as {}",
        exe.display()
    );
    let hint = "install all four binaries (maille, maille-controller, maille-proxy, maille-init) in one directory; the Debian packages `maille-controller` and `maille-proxy` provide theirs, and `make dev` builds them";
    Err(Failure::new(Exit::NotFound, message).hint(hint))
}
