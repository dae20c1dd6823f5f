//! The bare relay baseline: one pair for each protocol, since it detects none.

use std::path::Path;

use anyhow::Context;
use maille_tests::ports;

use crate::pair::{Addresses, ProxyPair};

/// Starts the pairs in front of `backend`.
pub(crate) fn start(directory: &Path, backend: Addresses) -> anyhow::Result<ProxyPair> {
    let program =
        std::env::var_os("BARE_RELAY").context("BARE_RELAY is not set; use `make bench`")?;
    let program = Path::new(&program);
    let certificates = directory.to_string_lossy();
    let entry = Addresses::free();
    let mut pair = ProxyPair::new("bare relay", entry);
    for ((protocol, entry), (_, backend)) in entry.named().into_iter().zip(backend.named()) {
        let [entry, mesh, backend] = [entry, ports::free(), backend].map(|it| it.to_string());
        pair.spawn(
            program,
            &["server", protocol, &mesh, &backend, &certificates],
        )?;
        pair.spawn(program, &["client", protocol, &entry, &mesh, &certificates])?;
    }
    Ok(pair)
}
