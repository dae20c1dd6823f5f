//! Link options that reduce the resident memory of a release build.
//!
//! The kernel maps 64 KiB around each touched page, and an idle sidecar's code would be spread over
//! more than a hundred such regions. `order.ld` places it contiguously. A missing or stale entry
//! only costs some memory; `make order` regenerates the file.
//!
//! Relocations are packed. A sidecar applies them itself at startup, and so reads 700 KB less.

use std::env;
use std::process::Command;

/// The first glibc that can apply packed relocations when statically linked.
const MIN_GLIBC: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if !env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        return;
    }
    let order = concat!(env!("CARGO_MANIFEST_DIR"), "/order.ld");
    println!("cargo::rerun-if-changed={order}");
    println!("cargo::rustc-link-arg-bins=-T{order}");
    // The target's libc version cannot be queried when cross-compiling.
    let is_native = env::var("HOST").ok() == env::var("TARGET").ok();
    if is_native && glibc_version().is_some_and(|version| version >= MIN_GLIBC) {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

fn glibc_version() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output();
    let output = String::from_utf8(output.ok()?.stdout).ok()?;
    let (major, minor) = output.trim().strip_prefix("glibc ")?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}
