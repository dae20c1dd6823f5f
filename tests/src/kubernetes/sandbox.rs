//! A node's sandbox: an isolated network namespace, a mount namespace with private `/run`,
//! `/var/lib` and `/var/log`, a cgroup for the pods, and a directory. All share one name, so that
//! the next test can remove what a killed test left behind.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::linux::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::settings::{NodeId, SERVICE_CIDR};

/// The prefix of every sandbox name. The test's PID and a counter follow.
const PREFIX: &str = "maille-k8s-";
const CGROUPS: &str = "/sys/fs/cgroup";
/// The cgroup v1 CPU shares that Kubernetes assigns to one processor.
const CPU_SHARES: usize = 1_024;
/// How long killed processes may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Sets up the namespaces for a node, prints a newline, and keeps them alive. `$1` is the
/// directory, `$2` the node's address, `$3` the service CIDR, and `$4` its MAC address.
///
/// The kubelet sets six machine-wide sysctls, so they are covered by files that already have its
/// values. kube-proxy's rules apply only if there is a route to the service CIDR.
const SETUP_SCRIPT: &str = r#"
set -eu
ip link set lo up
ip link add node0 address "$4" type bridge
ip address add "$2/24" dev node0
ip link set node0 up
ip route add "$3" dev node0
echo 1 > /proc/sys/net/ipv4/ip_forward
echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
for part in lib log; do
    mkdir -p "$1/over/$part/upper" "$1/over/$part/work"
    mount -t overlay -o "lowerdir=/var/$part,upperdir=$1/over/$part/upper,workdir=$1/over/$part/work" overlay "/var/$part"
done
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/containerd /run/lock "$1/sys"
cover() {
    file="$1/sys/$(echo "$2" | tr / .)"
    echo "$3" > "$file"
    mount --bind "$file" "/proc/sys/$2"
}
cover "$1" kernel/panic 10
cover "$1" kernel/panic_on_oops 1
cover "$1" vm/overcommit_memory 1
cover "$1" vm/panic_on_oom 0
cover "$1" kernel/keys/root_maxkeys 1000000
cover "$1" kernel/keys/root_maxbytes 25000000
mount --make-rshared /
echo
exec sleep infinity
"#;

/// The namespaces, cgroup and directory of one node. Dropping this removes them.
#[derive(Debug)]
pub(super) struct Sandbox {
    name: String,
    directory: PathBuf,
    holder: Child,
}

/// A network namespace that threads can enter.
#[derive(Debug)]
pub(super) struct NetNamespace(File);

impl From<File> for NetNamespace {
    /// Wraps an open namespace file.
    fn from(file: File) -> NetNamespace {
        NetNamespace(file)
    }
}

impl NetNamespace {
    /// Moves the calling thread, and the sockets and processes it creates later, into the
    /// namespace.
    pub(super) fn enter(&self) -> std::io::Result<()> {
        let kind = Some(LinkNameSpaceType::Network);
        Ok(move_into_link_name_space(self.0.as_fd(), kind)?)
    }

    pub(super) fn try_clone(&self) -> std::io::Result<NetNamespace> {
        self.0.try_clone().map(NetNamespace)
    }
}

impl Sandbox {
    /// Creates a sandbox, after removing those that killed tests left behind.
    pub(super) fn create(node: NodeId) -> anyhow::Result<Sandbox> {
        remove_abandoned();
        static NEXT_ID: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        create(format!("{PREFIX}{}-{number}", std::process::id()), node)
    }

    /// Opens the network namespace.
    pub(super) fn network(&self) -> std::io::Result<NetNamespace> {
        File::open(Path::new("/run/netns").join(&self.name)).map(NetNamespace)
    }

    /// Returns the directory of the cluster's state.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the PID of the process that keeps the namespaces alive.
    pub(super) fn holder_pid(&self) -> u32 {
        self.holder.id()
    }

    /// Returns the pods' cgroup path, relative to the root of each hierarchy.
    pub(super) fn cgroup(&self) -> String {
        format!("/{}", self.name)
    }

    /// Returns the command and first arguments that run `program` in the sandbox.
    pub(super) fn nsenter_command(&self, program: &Path) -> (PathBuf, Vec<OsString>) {
        let holder = self.holder.id().to_string();
        let mut arguments: Vec<OsString> = Vec::new();
        arguments.extend(["--target", &holder, "--net", "--mount", "--"].map(Into::into));
        arguments.push(program.into());
        ("nsenter".into(), arguments)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        remove(&self.name);
        if let Err(error) = self.holder.wait() {
            eprintln!("{}: cannot wait for the holder process: {error}", self.name);
        }
    }
}

fn create(name: String, node: NodeId) -> anyhow::Result<Sandbox> {
    let directory = directory(&name);
    for subdir in ["log", "pki", "configuration"] {
        std::fs::create_dir_all(directory.join(subdir))?;
    }
    for hierarchy in hierarchies() {
        let cgroup = hierarchy.join(&name);
        std::fs::create_dir_all(&cgroup)
            .with_context(|| format!("cannot create {}", cgroup.display()))?;
        // A new v1 cpuset has no CPUs and no memory nodes, so nothing could run in it.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let parent_value = std::fs::read(hierarchy.join(file));
            if let Ok(value) = parent_value {
                std::fs::write(cgroup.join(file), value)?;
            }
        }
        // On a real node, the pods' weight is the CPU count. A new cgroup weighs only as much as
        // one thread outside it.
        let shares = cgroup.join("cpu.shares");
        if shares.exists() {
            let processors = std::thread::available_parallelism()?.get();
            std::fs::write(shares, (processors * CPU_SHARES).to_string())?;
        }
    }
    let status = Command::new("ip").args(["netns", "add", &name]).status()?;
    ensure!(
        status.success(),
        "cannot create a network namespace: this needs root"
    );
    let mut holder = Command::new("nsenter")
        .arg(format!("--net=/run/netns/{name}"))
        .args([
            "unshare",
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-c",
            SETUP_SCRIPT,
            "hold",
        ])
        .arg(&directory)
        .args([&node.address(), SERVICE_CIDR, &node.mac_address()])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let ready = holder.stdout.take().map(|mut out| out.read_exact(&mut [0]));
    let sandbox = Sandbox {
        name,
        directory,
        holder,
    };
    ready
        .context("stdout is piped")?
        .context("the node's file systems and network cannot be set up")?;
    Ok(sandbox)
}

fn directory(name: &str) -> PathBuf {
    // Keep the path short, because Unix sockets are created below it.
    std::env::temp_dir().join(name)
}

/// Returns the cgroup roots: the unified one, or one per v1 controller plus the v2 one.
fn hierarchies() -> Vec<PathBuf> {
    let root = PathBuf::from(CGROUPS);
    if root.join("cgroup.controllers").exists() {
        return vec![root];
    }
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    let entries = entries.map(|entry| entry.path());
    entries.filter(|path| path.is_dir()).collect()
}

/// Removes the sandboxes of test processes that have exited.
pub fn remove_abandoned() {
    let found = std::fs::read_dir("/run/netns")
        .into_iter()
        .flatten()
        .flatten();
    for entry in found {
        let name = entry.file_name().to_string_lossy().into_owned();
        let rest = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once('-'));
        let Some((pid, _)) = rest else {
            continue;
        };
        if !Path::new("/proc").join(pid).exists() {
            remove(&name);
        }
    }
}

/// Kills every process of a cluster and removes its sandbox. Logs whatever remains.
fn remove(name: &str) {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        let processes = processes(name);
        for pid in &processes {
            if let Some(pid) = Pid::from_raw(*pid) {
                // The process may have exited already.
                kill_process(pid, Signal::KILL).ok();
            }
        }
        if processes.is_empty() {
            break;
        }
        if Instant::now() > deadline {
            eprintln!("{name}: processes {processes:?} did not exit");
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let deleted = Command::new("ip").args(["netns", "delete", name]).status();
    if !deleted.is_ok_and(|status| status.success()) {
        eprintln!("{name}: cannot delete the network namespace");
    }
    for hierarchy in hierarchies() {
        while remove_cgroup(&hierarchy.join(name)).is_err() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    if let Err(error) = std::fs::remove_dir_all(directory(name)) {
        eprintln!("{}: {error}", directory(name).display());
    }
}

/// Returns every process in the sandbox's network namespace or cgroup, except zombies.
fn processes(name: &str) -> Vec<i32> {
    let network = std::fs::metadata(Path::new("/run/netns").join(name)).map(|one| one.st_ino());
    let group = format!("/{name}");
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| {
        let proc_dir = PathBuf::from(format!("/proc/{pid}"));
        let netns = std::fs::metadata(proc_dir.join("ns/net")).map(|one| one.st_ino());
        let groups = std::fs::read_to_string(proc_dir.join("cgroup")).unwrap_or_default();
        let in_cgroup = groups.lines().any(|line| {
            let path = line.splitn(3, ':').nth(2).unwrap_or_default();
            path == group || path.starts_with(&format!("{group}/"))
        });
        let is_zombie =
            std::fs::read_to_string(proc_dir.join("stat")).is_ok_and(|stat| stat.contains(") Z "));
        !is_zombie
            && (in_cgroup
                || matches!((&netns, &network), (Ok(netns), Ok(network)) if netns == network))
    })
    .collect()
}

/// Removes a cgroup recursively.
fn remove_cgroup(group: &Path) -> std::io::Result<()> {
    if !group.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(group)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_cgroup(&path)?;
        }
    }
    std::fs::remove_dir(group)
}
