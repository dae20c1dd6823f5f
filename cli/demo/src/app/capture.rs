//! Packet capture of a network namespace. It writes pcap, so that any tool can read the evidence.

use std::io::{BufWriter, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::print_data;
use rustix::io::Errno;
use socket2::Socket;

use crate::args::Capture;

use super::shutdown_requested;

/// With segmentation offload, packets arrive unsplit: up to 64 KiB plus headers.
const SNAP_LEN: usize = 128 << 10;
/// How often the loop checks the stop flag when idle.
const READ_TIMEOUT: Duration = Duration::from_millis(100);

/// The pcap file header: little-endian, microsecond timestamps, version 2.4, Ethernet.
pub(crate) const PCAP_HEADER: [u32; 6] = [0xa1b2_c3d4, 0x0004_0002, 0, 0, SNAP_LEN as u32, 1];

static STOP: AtomicBool = AtomicBool::new(false);

pub(super) async fn run(args: &Capture) -> Outcome {
    let socket = open().map_err(|error| {
        Failure::new(Exit::Denied, "cannot open a packet socket")
            .caused_by(error)
            .hint("packet capture requires root (CAP_NET_RAW)")
    })?;
    let file = args.file.clone();
    let writer = std::thread::Builder::new()
        .name("capture".into())
        .spawn(move || copy(socket, &file));
    let writer = writer.context("cannot start the packet capture")?;
    print_data("ready\n")?;
    shutdown_requested().await;
    STOP.store(true, Ordering::Relaxed);
    match writer.join() {
        Ok(result) => result.context(format!("cannot write {}", args.file.display())),
        Err(_) => Err(Failure::failed("the packet capture thread panicked")),
    }
}

#[cfg(not(target_os = "linux"))]
fn open() -> std::io::Result<Socket> {
    Err(std::io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
fn open() -> std::io::Result<Socket> {
    use socket2::{Domain, Protocol, Type};

    /// All protocols (linux/if_ether.h).
    const ETH_P_ALL: u16 = 0x0003;
    /// Socket buffer size. On a busy machine this process may stall, and a lost packet is lost
    /// evidence.
    const RECV_BUFFER: usize = 32 << 20;

    let protocol = Protocol::from(i32::from(ETH_P_ALL.to_be()));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, RECV_BUFFER)?;
    Ok(socket)
}

fn copy(mut socket: Socket, file: &Path) -> std::io::Result<()> {
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    let mut output = BufWriter::new(std::fs::File::create(file)?);
    for word in PCAP_HEADER {
        output.write_all(&word.to_le_bytes())?;
    }
    let mut packet = vec![0u8; SNAP_LEN];
    while !STOP.load(Ordering::Relaxed) {
        match socket.read(&mut packet) {
            Ok(length) => write_record(&mut output, &packet[..length])?,
            Err(error)
                if error.kind() == std::io::ErrorKind::WouldBlock
                    || error.kind() == std::io::ErrorKind::Interrupted => {}
            // One interface of the namespace went down. Keep capturing on the others.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NETDOWN) => {}
            Err(error) => return Err(error),
        }
    }
    output.flush()?;
    output.get_ref().sync_data()
}

fn write_record(output: &mut impl Write, packet: &[u8]) -> std::io::Result<()> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let length = packet.len() as u32;
    for word in [now.as_secs() as u32, now.subsec_micros(), length, length] {
        output.write_all(&word.to_le_bytes())?;
    }
    output.write_all(packet)
}
