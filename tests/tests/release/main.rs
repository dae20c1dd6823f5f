//! Compatibility with every release: what it stored still opens, and nothing of the last one's
//! public surface is gone. The recordings are in `tests/fixtures/releases`.

mod stored_state;
mod surface;

use std::collections::BTreeSet;
use std::ffi::OsString;

use anyhow::ensure;
use maille_tests::binaries::{Release, repository};

#[test]
fn every_recording_is_guarded() -> anyhow::Result<()> {
    let mut recorded = BTreeSet::new();
    for entry in std::fs::read_dir(repository("tests/fixtures/releases"))? {
        recorded.insert(entry?.file_name());
    }
    let listed = Release::ALL.map(|release| OsString::from(release.version));
    ensure!(
        recorded == listed.into(),
        "`Release::ALL` must list exactly {recorded:?}"
    );
    Ok(())
}

#[test]
fn the_last_release_is_the_oldest_that_is_served() {
    assert_eq!(Release::LAST.level, xds_api::node::OLDEST_SERVED_LEVEL);
    assert_eq!(
        Release::LAST.version,
        xds_api::node::oldest_served_release()
    );
}
