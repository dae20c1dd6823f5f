//! An enrolled pod without its rules: after a program has removed them, and after a reboot.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{NODE_ADDRESS, find_by_arguments, find_proxy};
use maille_tests::wait;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::DAEMON;
use super::shop::{SHOP, Shop, TIMEOUT, busybox};

const POD: &str = "relay";
const PORT: u16 = 7001;
/// A repair takes about a second, unless the machine is busy.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);

/// A pod without a gate. It echoes on each connection, and for each opens another to the node.
pub(super) struct Relay<'a> {
    shop: &'a Shop<'a>,
    node: TcpListener,
    /// The connections from before the enrolment.
    early: Vec<TcpStream>,
}

impl<'a> Relay<'a> {
    pub(super) async fn deploy(shop: &'a Shop<'a>) -> anyhow::Result<Self> {
        let node = TcpListener::bind((NODE_ADDRESS, 0)).await?;
        let connect = format!(
            "sleep 3600 | nc {NODE_ADDRESS} {}",
            node.local_addr()?.port()
        );
        let script = format!("exec nc -ll -p {PORT} -e sh -c '{connect} & exec cat'");
        let mut pod = busybox(POD, &script);
        // A container's first process ignores SIGTERM.
        pod["spec"]["terminationGracePeriodSeconds"] = 0.into();
        shop.cluster.apply_in(SHOP, vec![pod]).await?;
        let mut relay = Self {
            shop,
            node,
            early: Vec::new(),
        };
        let early = wait::until_slow("the relay runs", TIMEOUT, async || relay.connect().await);
        relay.early = early.await?.into();
        Ok(relay)
    }

    pub(super) async fn check_missing_rules(mut self) -> anyhow::Result<()> {
        let (shop, cluster) = (self.shop, self.shop.cluster);
        let daemon = find_by_arguments(cluster, DAEMON).pop();
        let daemon = daemon.context("no daemon runs")?;
        shop.checker().passes("pods-enrolled").await?;
        let closed = timeout(REPAIR_TIMEOUT, self.early[0].read_u8()).await;
        let closed = closed.context("an early connection to a strict port stays open")?;
        ensure!(closed.is_err(), "{closed:?}");

        let connections = self.connect_without_rules(daemon).await?;
        kill_process(daemon, Signal::CONT)?;
        self.check_closed(connections).await.context("lost rules")?;
        let outbound = self.early[1].try_read(&mut [0]);
        ensure!(
            outbound.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            "an early outbound connection was closed"
        );
        shop.checker()
            .fails("node-rules-intact", &["shop/relay (at "])
            .await?;

        // A reboot also ends the proxy and the daemon, and removes their state.
        let uid = shop
            .kubectl("get pod relay -o jsonpath={.metadata.uid}")
            .await?;
        let connections = self.connect_without_rules(daemon).await?;
        kill_process(find_proxy(cluster, SHOP, POD)?, Signal::KILL)?;
        let state = format!("/run/maille-node/pods/{uid}");
        let remove = ["-r", &state, "/run/maille-node/assignment"];
        self.on_node(Path::new("rm"), &remove).await?;
        kill_process(daemon, Signal::KILL)?;
        self.check_closed(connections).await.context("reboot")?;
        shop.kubectl("delete pod relay").await.map(drop)
    }

    /// Returns the node's ends of a connection to the pod, and of one from it.
    async fn connect(&self) -> anyhow::Result<[TcpStream; 2]> {
        let mut inbound = TcpStream::connect(self.shop.address(POD, PORT).await?).await?;
        ensure!(echoes(&mut inbound).await, "no echo");
        let (outbound, _) = timeout(TIMEOUT, self.node.accept()).await??;
        Ok([inbound, outbound])
    }

    /// Suspends the daemon, removes the pod's rules, and connects in plaintext.
    async fn connect_without_rules(&self, daemon: Pid) -> anyhow::Result<[TcpStream; 2]> {
        kill_process(daemon, Signal::STOP)?;
        let proxy = find_proxy(self.shop.cluster, SHOP, POD)?;
        let netns = format!("--netns=/proc/{}/ns/net", proxy.as_raw_pid());
        self.on_node(&Binaries::get().init(), &[&netns, "--remove"])
            .await?;
        self.connect().await
    }

    /// Checks that the connections close, and that the pod accepts no new one in plaintext.
    async fn check_closed(&self, connections: [TcpStream; 2]) -> anyhow::Result<()> {
        for (mut stream, direction) in connections.into_iter().zip(["inbound", "outbound"]) {
            let closed = timeout(REPAIR_TIMEOUT, stream.read_u8()).await;
            let closed =
                closed.with_context(|| format!("the {direction} connection stays open"))?;
            ensure!(closed.is_err(), "{direction}: {closed:?}");
        }
        ensure!(self.connect().await.is_err(), "the rules are still missing");
        Ok(())
    }

    async fn on_node(&self, program: &Path, arguments: &[&str]) -> anyhow::Result<()> {
        let output = self.shop.cluster.on_node(program, arguments).await?;
        ensure!(output.code == Some(0), "{output:?}");
        Ok(())
    }
}

async fn echoes(stream: &mut TcpStream) -> bool {
    // No HTTP request starts with this byte, so a proxy does not wait for more.
    let exchange = async {
        stream.write_u8(0).await?;
        stream.read_u8().await
    };
    matches!(timeout(TIMEOUT, exchange).await, Ok(Ok(0)))
}
