//! Verifies the redirection without privileges: a connection to a virtual IP must reach the proxy's
//! port.

use std::{
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use crate::{
    error::InitError,
    plan::{Family, RedirectSettings},
};

/// A redirected connection arrives within a millisecond. Any other may be dropped silently.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Any port works, because nothing listens on virtual IPs.
const PORT: u16 = 1;
/// Identifies this process as the server.
const GREETING: &[u8] = b"maille-init";

/// Verifies one family. Succeeds without a test if all virtual ranges are skipped.
pub fn check_family(settings: &RedirectSettings, family: Family) -> Result<(), InitError> {
    let Some(address) = virtual_address(settings, family) else {
        return Ok(());
    };
    let to = SocketAddr::new(address, PORT);
    probe(to, settings.ports.outbound).map_err(|source| InitError::NotRedirected { to, source })
}

fn virtual_address(settings: &RedirectSettings, family: Family) -> Option<IpAddr> {
    let ranges = &settings.virtual_ranges;
    let ranges = ranges.iter().filter(|range| family.contains(range));
    let is_skipped = |address: &IpAddr| {
        let mut skipped = settings.skip_destinations.iter();
        skipped.any(|network| network.contains(address))
    };
    ranges
        .filter_map(|range| range.hosts().next())
        .find(|address| !is_skipped(address))
}

/// Listens on the proxy's port, and connects to `to`.
fn probe(to: SocketAddr, port: u16) -> io::Result<()> {
    let loopback: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    let listener = TcpListener::bind((loopback, port))?;
    // If no connection arrives, the thread blocks until the process exits.
    thread::spawn(move || listener.accept()?.0.write_all(GREETING));
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut received = [0; GREETING.len()];
    stream.read_exact(&mut received)?;
    if received == GREETING {
        return Ok(());
    }
    Err(io::Error::other("another process answered"))
}
