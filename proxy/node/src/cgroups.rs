//! A child cgroup of the container for each pod's proxies, so that one that exceeds its memory limit
//! takes no other with it.

use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::{fs, io};
use xds_api::maille::v1::NodeProxySettings;

const MOUNT: &str = "/sys/fs/cgroup";
/// The child for the container's own processes. With cgroup v2, a parent may have none.
const OWN_CHILD: &str = "daemon";
const POD_PREFIX: &str = "proxy-";
/// The kernel's default period of a CPU quota.
const CPU_PERIOD_MICROS: u64 = 100_000;

/// The directories of the container's cgroup.
#[derive(Debug)]
pub(super) enum Cgroups {
    V1 { memory: PathBuf, cpu: PathBuf },
    V2(PathBuf),
}

impl Cgroups {
    /// Finds the cgroup of this process, and enables limits for its children.
    pub(super) fn open() -> io::Result<Self> {
        Self::open_at(Path::new(MOUNT), &fs::read_to_string("/proc/self/cgroup")?)
    }

    fn open_at(mount: &Path, membership: &str) -> io::Result<Self> {
        if !mount.join("cgroup.controllers").exists() {
            let [memory, cpu] = ["memory", "cpu"].map(|it| own_directory(mount, membership, it));
            return Ok(Self::V1 {
                memory: memory?,
                cpu: cpu?,
            });
        }
        let mut directory = own_directory(mount, membership, "")?;
        if directory.ends_with(OWN_CHILD) {
            directory.pop();
        }
        let own = directory.join(OWN_CHILD);
        fs::create_dir_all(&own)?;
        for pid in processes(&directory) {
            // A probe may have exited since.
            fs::write(own.join("cgroup.procs"), pid.to_string()).ok();
        }
        fs::write(directory.join("cgroup.subtree_control"), "+memory +cpu")?;
        // The kubelet sets this, so that a node without memory would kill all proxies with one.
        fs::write(directory.join("memory.oom.group"), "0").ok();
        Ok(Self::V2(directory))
    }

    fn parents(&self) -> Vec<&Path> {
        match self {
            Self::V1 { memory, cpu } => vec![memory, cpu],
            Self::V2(directory) => vec![directory],
        }
    }

    fn of_pod(&self, uid: &str) -> Vec<PathBuf> {
        let child = |parent: &Path| parent.join(format!("{POD_PREFIX}{uid}"));
        self.parents().into_iter().map(child).collect()
    }

    /// Creates or updates a pod's cgroup, and returns its directories.
    pub(super) fn configure(
        &self,
        uid: &str,
        settings: &NodeProxySettings,
    ) -> io::Result<Vec<PathBuf>> {
        let (memory_file, cpu_file, unlimited) = match self {
            Self::V1 { .. } => ("memory.limit_in_bytes", "cpu.cfs_quota_us", "-1"),
            Self::V2(_) => ("memory.max", "cpu.max", "max"),
        };
        let quota = match u64::from(settings.cpu_limit_millis) {
            0 => unlimited.to_owned(),
            // The kernel's minimum is a millisecond.
            millis => (millis.max(10) * CPU_PERIOD_MICROS / 1_000).to_string(),
        };
        let directories = self.of_pod(uid);
        directories.iter().try_for_each(fs::create_dir_all)?;
        if let (Some(memory), Some(cpu)) = (directories.first(), directories.last()) {
            check_fits(memory, settings.memory_limit_bytes)?;
            fs::write(
                memory.join(memory_file),
                settings.memory_limit_bytes.to_string(),
            )?;
            // A kernel may lack CPU quotas, which matters only if one is set.
            if settings.cpu_limit_millis != 0 || cpu.join(cpu_file).exists() {
                fs::write(cpu.join(cpu_file), quota)?;
            }
        }
        Ok(directories)
    }

    /// Returns how many of a pod's proxies the kernel has killed for lack of memory.
    pub(super) fn oom_kills(&self, uid: &str) -> u64 {
        let file = match self {
            Self::V1 { .. } => "memory.oom_control",
            Self::V2(_) => "memory.events",
        };
        let memory = self.of_pod(uid).into_iter().next();
        memory.map_or(0, |memory| read_counter(&memory.join(file), "oom_kill"))
    }

    /// Kills this container's proxies of a pod, including those that are draining.
    pub(super) fn kill(&self, uid: &str) {
        let pids = self.of_pod(uid).into_iter().flat_map(|it| processes(&it));
        for pid in pids.filter_map(Pid::from_raw) {
            kill_process(pid, Signal::KILL).ok();
        }
    }

    /// Returns the UIDs of the pods that have a cgroup, each with whether a proxy runs in it.
    pub(super) fn pods(&self) -> Vec<(String, bool)> {
        let parent = self.parents().into_iter().take(1);
        let entries = parent.flat_map(fs::read_dir).flatten().flatten();
        let describe = |entry: fs::DirEntry| {
            let uid = entry
                .file_name()
                .to_str()?
                .strip_prefix(POD_PREFIX)?
                .to_owned();
            Some((uid, !processes(&entry.path()).is_empty()))
        };
        entries.filter_map(describe).collect()
    }

    /// Removes a pod's cgroup, unless it still has a process.
    pub(super) fn remove(&self, uid: &str) {
        for directory in self.of_pod(uid) {
            fs::remove_dir(directory).ok();
        }
    }
}

/// Fails if a cgroup v2 would get a lower limit than its use, which kills its processes. With v1,
/// the kernel refuses that.
fn check_fits(directory: &Path, limit: u64) -> io::Result<()> {
    let read = |file| {
        fs::read_to_string(directory.join(file))
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()
    };
    if read("memory.max").is_some_and(|current| current <= limit) {
        return Ok(());
    }
    let Some(total) = read("memory.current") else {
        return Ok(());
    };
    let stat = |key| read_counter(&directory.join("memory.stat"), key);
    let used = total.saturating_sub(stat("active_file") + stat("inactive_file"));
    if used > limit {
        return Err(io::Error::other(format!("it uses {used} bytes")));
    }
    Ok(())
}

/// Reads a value from a file of keys and values. Returns 0 if there is none.
fn read_counter(file: &Path, key: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut pairs = text.lines().filter_map(|line| line.split_once(' '));
    let found = pairs.find(|(name, _)| *name == key);
    found.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

fn processes(directory: &Path) -> Vec<i32> {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Returns this process's directory in the hierarchy of a v1 controller, or for `""` in the unified
/// one. Runtimes mount either the whole hierarchy or only the container's part.
fn own_directory(mount: &Path, membership: &str, controller: &str) -> io::Result<PathBuf> {
    let path = membership.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers
            .split(',')
            .any(|it| it == controller)
            .then_some(path)
    });
    let mount = mount.join(controller);
    let nested = mount.join(path.unwrap_or_default().trim_start_matches('/'));
    let own = std::process::id().cast_signed();
    let found = [nested, mount]
        .into_iter()
        .find(|it| processes(it).contains(&own));
    found
        .ok_or_else(|| io::Error::other(format!("{MOUNT}/{controller} does not list this process")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Checks the files for a pod with a CPU limit, given those of the container's cgroups.
    fn check(membership: &str, existing: &[&str], expected: &[(&str, &str)]) {
        let (mount, pid) = (tempfile::tempdir().unwrap(), std::process::id().to_string());
        for path in existing.iter().map(|it| mount.path().join(it)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, &pid).unwrap();
        }
        let settings = NodeProxySettings {
            memory_limit_bytes: 4096,
            cpu_limit_millis: 500,
            ..NodeProxySettings::default()
        };
        let cgroups = Cgroups::open_at(mount.path(), membership).unwrap();
        cgroups.configure("a", &settings).unwrap();
        assert_eq!(cgroups.pods(), [("a".to_owned(), false)]);
        for (path, content) in expected {
            let found = fs::read_to_string(mount.path().join(path)).unwrap();
            assert_eq!(found, content.replace("PID", &pid), "{path}");
        }
    }

    #[test]
    fn with_cgroup_v2_the_daemon_moves_beside_its_proxies() {
        let limits = [
            ("pod/cgroup.subtree_control", "+memory +cpu"),
            ("pod/memory.oom.group", "0"),
            ("pod/daemon/cgroup.procs", "PID"),
            ("pod/proxy-a/memory.max", "4096"),
            ("pod/proxy-a/cpu.max", "50000"),
        ];
        check(
            "0::/pod",
            &["cgroup.controllers", "pod/cgroup.procs"],
            &limits,
        );
        // A restarted daemon is in the child already.
        check(
            "0::/pod/daemon",
            &["cgroup.controllers", "pod/daemon/cgroup.procs"],
            &limits,
        );
    }

    #[test]
    fn with_cgroup_v2_a_limit_below_the_use_is_refused_and_kills_are_counted() {
        let container = tempfile::tempdir().unwrap();
        let (cgroups, pod) = (
            Cgroups::V2(container.path().into()),
            container.path().join("proxy-a"),
        );
        let configure = |memory_limit_bytes| {
            let settings = NodeProxySettings {
                memory_limit_bytes,
                ..NodeProxySettings::default()
            };
            cgroups.configure("a", &settings).is_ok()
        };
        assert!(configure(9_000));
        assert_eq!(cgroups.oom_kills("a"), 0);
        fs::write(pod.join("memory.current"), "8000\n").unwrap();
        fs::write(pod.join("memory.stat"), "anon 4000\ninactive_file 3000\n").unwrap();
        fs::write(
            pod.join("memory.events"),
            "oom 3\noom_kill 2\noom_group_kill 0\n",
        )
        .unwrap();
        assert_eq!([4_999, 5_000].map(configure), [false, true]);
        assert_eq!(cgroups.oom_kills("a"), 2);
    }

    #[test]
    fn with_cgroup_v1_a_mount_may_have_only_the_containers_part() {
        let limits = [
            ("memory/proxy-a/memory.limit_in_bytes", "4096"),
            ("cpu/pod/proxy-a/cpu.cfs_quota_us", "50000"),
        ];
        let existing = ["memory/cgroup.procs", "cpu/pod/cgroup.procs"];
        check("4:memory:/pod\n3:cpu,cpuacct:/pod", &existing, &limits);
    }
}
