//! Whether traffic is redirected, found out without any rights: a connection to a virtual address has to come out at the proxy's port.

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

/// What is redirected arrives within a millisecond; what is not may be lost without a word.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Nobody answers at virtual addresses: any port will do.
const PORT: u16 = 1;
/// Whoever says this at the other end is this process.
const GREETING: &[u8] = b"maille-init";

/// Tries one family. Where everything virtual is to be called directly there is nothing to be seen, and nothing is wrong.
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

/// Stands in the proxy's place and calls.
fn probe(to: SocketAddr, port: u16) -> io::Result<()> {
    let loopback: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    let listener = TcpListener::bind((loopback, port))?;
    // It waits for as long as the process lives where nobody comes.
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
