//! Lays a release out so that a sidecar touches little of it.
//!
//! The kernel maps 64 KiB around each page that is touched, and what an idle sidecar runs would lie in more than a hundred such places: `order.ld` has it in
//! one. A function that it does not name, or names in vain, costs some memory and nothing else; `make order` writes it anew.
//!
//! Relocations are packed: a sidecar applies them itself when it starts, and reads 700 KB less for it.

use std::env;
use std::process::Command;

/// The first glibc that can, linked into the program, apply packed ones.
const MIN_GLIBC: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if !env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        return;
    }
    let order = concat!(env!("CARGO_MANIFEST_DIR"), "/order.ld");
    println!("cargo::rerun-if-changed={order}");
    println!("cargo::rustc-link-arg-bins=-T{order}");
    // Another system's libc cannot be asked.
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
