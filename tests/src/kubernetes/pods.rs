//! Pods as the node sees them: their processes, and their network.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::Pid;

use super::sandbox::NetNamespace;

/// Everything is on one node: what takes longer goes nowhere.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A program in the pod whose name begins so.
///
/// # Errors
/// It does not run there.
pub fn find_process(pod: &str, program: &str) -> anyhow::Result<Pid> {
    let host = format!("HOSTNAME={pod}");
    for entry in fs::read_dir("/proc")? {
        let path = entry?.path();
        // Processes come and go.
        let read = |name: &str| fs::read(path.join(name)).unwrap_or_default();
        let mut environment = read("environ");
        environment.insert(0, 0);
        let is_in_pod = String::from_utf8_lossy(&environment).contains(&format!("\0{host}"));
        if is_in_pod
            && String::from_utf8_lossy(&read("comm")).trim() == &program[..program.len().min(15)]
        {
            let pid = path
                .file_name()
                .and_then(|name| name.to_str()?.parse().ok());
            return pid.and_then(Pid::from_raw).context("it has a number");
        }
    }
    bail!("{program} does not run in {pod}")
}

/// Opens a connection as a program of the pod would that `pid` runs in. It stays in the pod's network, whoever uses it.
///
/// # Errors
/// The pod is gone, or nobody takes the connection.
pub fn connect_from(pid: Pid, to: SocketAddr) -> anyhow::Result<TcpStream> {
    let network = NetNamespace::from(File::open(format!("/proc/{}/ns/net", pid.as_raw_pid()))?);
    let open = || {
        network.enter()?;
        TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)
    };
    // A thread's network is its own: the caller stays where it is.
    let opened = std::thread::scope(|scope| scope.spawn(open).join());
    let stream = opened.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
