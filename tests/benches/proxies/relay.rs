//! The bare relay baseline: one pair for HTTP/1 and one for HTTP/2, since it detects no protocols.

use std::net::SocketAddr;
use std::path::Path;

use maille_tests::ports;

use crate::pair::ProxyPair;

/// Starts both pairs in front of `backend`.
pub(crate) fn start(directory: &Path, backend: SocketAddr) -> anyhow::Result<ProxyPair> {
    let program = Path::new(env!("CARGO_BIN_EXE_bare-relay"));
    let certificates = directory.to_string_lossy();
    let (http1, grpc) = (ports::free(), ports::free());
    let mut pair = ProxyPair::new("bare relay", http1, grpc);
    for (protocol, entry) in [("http1", http1), ("http2", grpc)] {
        let mesh = ports::free().to_string();
        let (backend, entry) = (backend.to_string(), entry.to_string());
        pair.spawn(
            program,
            &["server", protocol, &mesh, &backend, &certificates],
        )?;
        pair.spawn(program, &["client", protocol, &entry, &mesh, &certificates])?;
    }
    Ok(pair)
}
