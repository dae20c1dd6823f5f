//! Compatibility with the last release: what it stored still opens, and nothing of its public
//! surface is gone. The recordings are in `tests/fixtures/release`.

mod library;
mod stored_state;
mod surface;

use std::path::PathBuf;

use maille_tests::binaries::repository;

fn fixture(name: &str) -> PathBuf {
    repository("tests/fixtures/release").join(name)
}
