//! Hosts in network namespaces on one bridge, with packet filters between them.
//!
//! The namespaces have no names. Each is held by a process, and disappears with it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::process::{self, Process};
use maille_tests::wait;

/// The Raft port of every controller.
pub(crate) const PEER_PORT: u16 = 4701;
/// For a call of `ip` or `iptables`.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than any run. It bounds the life of a namespace whose test was killed.
const LIFETIME_SECONDS: &str = "3600";

/// The address of a host, by its index.
pub(crate) fn address(host: usize) -> String {
    format!("192.0.2.{}", host + 1)
}

/// A network namespace.
pub(crate) struct Namespace {
    pid: u32,
    _holder: Process,
}

impl Namespace {
    async fn new(directory: &Path) -> anyhow::Result<Namespace> {
        let arguments = ["--net", "sleep", LIFETIME_SECONDS];
        let holder = Process::start("namespace", directory, Path::new("unshare"), &arguments)?;
        let pid = holder.pid().context("the process has exited")?;
        // Until then, commands that enter the holder's namespace would change the machine's.
        wait::until("the namespace exists", TIMEOUT, async || {
            let current = std::fs::read_link("/proc/self/ns/net")?;
            ensure!(std::fs::read_link(format!("/proc/{pid}/ns/net"))? != current);
            Ok(())
        })
        .await?;
        Ok(Namespace {
            pid,
            _holder: holder,
        })
    }

    /// The option with which `nsenter` enters this namespace.
    pub(crate) fn nsenter_option(&self) -> String {
        format!("--net=/proc/{}/ns/net", self.pid)
    }

    async fn run(&self, script: &str) -> anyhow::Result<()> {
        let arguments = [&self.nsenter_option(), "sh", "-ec", script];
        let output = process::run(Path::new("nsenter"), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(0), "{script}: {}", output.stderr);
        Ok(())
    }
}

/// Connected hosts.
pub(crate) struct Network {
    pub(crate) hosts: Vec<Namespace>,
    _switch: Namespace,
}

impl Network {
    pub(crate) async fn new(size: usize, directory: &Path) -> anyhow::Result<Network> {
        let switch = Namespace::new(directory).await?;
        switch.run("ip link add name hub up type bridge").await?;
        let mut hosts = Vec::new();
        for index in 0..size {
            let host = Namespace::new(directory).await?;
            let (pid, address) = (host.pid, address(index));
            let add_veth = format!(
                "ip link add name host{index} up master hub type veth peer name eth0 netns {pid}"
            );
            switch.run(&add_veth).await?;
            let setup = format!(
                "ip link set lo up; ip address add {address}/24 dev eth0; ip link set eth0 up"
            );
            host.run(&setup).await?;
            hosts.push(host);
        }
        Ok(Network {
            hosts,
            _switch: switch,
        })
    }

    /// Drops every packet from one host to another.
    pub(crate) async fn drop_packets(&self, from: usize, to: usize) -> anyhow::Result<()> {
        self.filter(from, to, "").await
    }

    /// Drops the packets of the connections that `from` opens to `to`. Those that `to` opens keep
    /// working, which [`Network::drop_packets`] would stall too by dropping their ACKs.
    pub(crate) async fn drop_calls(&self, from: usize, to: usize) -> anyhow::Result<()> {
        let condition = format!("-p tcp --dport {PEER_PORT}");
        self.filter(from, to, &condition).await
    }

    /// Drops every packet between two hosts.
    pub(crate) async fn separate(&self, one: usize, other: usize) -> anyhow::Result<()> {
        self.drop_packets(one, other).await?;
        self.drop_packets(other, one).await
    }

    /// Removes all filters.
    pub(crate) async fn heal(&self) -> anyhow::Result<()> {
        for host in &self.hosts {
            host.run("iptables -w -F INPUT").await?;
        }
        Ok(())
    }

    async fn filter(&self, from: usize, to: usize, condition: &str) -> anyhow::Result<()> {
        let source = address(from);
        let rule = format!("iptables -w -A INPUT -s {source} {condition} -j DROP");
        self.hosts[to].run(&rule).await
    }
}
