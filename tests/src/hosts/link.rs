//! A wide-area link between hosts. It delays and drops their IP packets, so TCP reacts as it does
//! on a real path. It needs only a TUN device, because some kernels lack netem.

use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

use anyhow::Context;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::{Host, OUTSIDE_ADDRESS, shell};

const MTU: usize = 1_500;

/// The properties of a link. It drops a packet that would wait for longer than a round trip.
#[derive(Debug, Clone, Copy)]
pub struct LinkProfile {
    pub round_trip: Duration,
    /// The rate in each direction.
    pub megabits_per_second: u32,
    /// The fraction of the packets that is lost in each direction.
    pub loss: f64,
}

/// A link between two hosts. Dropping it disconnects them.
#[derive(Debug)]
pub struct WideAreaLink {
    _relays: JoinSet<io::Result<()>>,
}

impl WideAreaLink {
    /// Like [`WideAreaLink::connect_with`], with a round trip of 20 ms and the given `loss`.
    pub async fn connect(
        hosts: [&Host; 2],
        loss: f64,
        congestion_control: &str,
    ) -> anyhow::Result<Self> {
        let profile = LinkProfile {
            round_trip: Duration::from_millis(20),
            // The link must limit a transfer, and the CPU must not.
            megabits_per_second: 50,
            loss,
        };
        Self::connect_with(hosts, profile, congestion_control).await
    }

    /// Routes the packets between two hosts over a new link. TCP uses `congestion_control`. Fails
    /// if the kernel lacks that, or TUN.
    pub async fn connect_with(
        [first, second]: [&Host; 2],
        profile: LinkProfile,
        congestion_control: &str,
    ) -> anyhow::Result<Self> {
        let mut relays = JoinSet::new();
        for (from, to) in [(first, second.address), (second, first.address)] {
            let table = to.to_string().replace('.', "");
            let name = format!("to{table}");
            let device = open_tun(&name).context("cannot create a TUN device")?;
            relays.spawn(relay(device, profile));
            let divert = format!(
                "ip link set {name} up txqueuelen 5000
                cd /proc/sys/net/ipv4; echo 1 > ip_forward
                echo 0 > conf/all/rp_filter; echo 0 > conf/{name}/rp_filter
                ip route add {to} dev {name} table {table}; ip rule add iif node0 lookup {table}"
            );
            shell(&[], &divert).await?;
            let route = format!("{to} via {OUTSIDE_ADDRESS} congctl {congestion_control}");
            from.shell(&format!("ip route add {route}")).await?;
        }
        Ok(Self { _relays: relays })
    }
}

#[allow(unsafe_code, reason = "neither call has a safe wrapper")]
fn open_tun(name: &str) -> io::Result<AsyncFd<File>> {
    const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
    const IFF_TUN_NO_PI: u16 = 0x1001;
    let file = File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")?;
    let mut request = [0_u8; 40];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[16..18].copy_from_slice(&IFF_TUN_NO_PI.to_ne_bytes());
    // SAFETY: the kernel reads and writes one `struct ifreq`, which has 40 bytes.
    unsafe { ioctl(&file, Updater::<TUNSETIFF, _>::new(&mut request)) }?;
    rustix::io::ioctl_fionbio(&file, true)?;
    // SAFETY: the file owns its descriptor.
    unsafe { AsyncFd::register(file) }.map_err(|error| error.into_parts().1)
}

/// Returns each packet to the kernel when it is due.
async fn relay(device: AsyncFd<File>, profile: LinkProfile) -> io::Result<()> {
    let byte_time = Duration::from_micros(8) / profile.megabits_per_second;
    let (delay, max_queue) = (profile.round_trip / 2, profile.round_trip);
    // `max_queue` bounds the channel.
    let (sender, mut in_flight) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let receive = async {
        let (mut buffer, mut busy_until) = ([0; MTU], Instant::now());
        loop {
            let read = device.async_io(Interest::READABLE, |mut it| it.read(&mut buffer));
            let (size, now) = (read.await?, Instant::now());
            if busy_until <= now + max_queue && !rand::random_bool(profile.loss) {
                busy_until = busy_until.max(now) + byte_time * size as u32;
                sender
                    .send((busy_until + delay, buffer[..size].to_vec()))
                    .ok();
            }
        }
    };
    let deliver = async {
        while let Some((due, packet)) = in_flight.recv().await {
            sleep_until(due).await;
            device.get_ref().write_all(&packet)?;
        }
        Ok(())
    };
    tokio::select! {
        result = receive => result,
        result = deliver => result,
    }
}
