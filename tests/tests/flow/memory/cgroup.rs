//! A memory cgroup, of version 1 or 2, that also counts socket buffers.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::MIB;

const MOUNT: &str = "/sys/fs/cgroup";

/// Memory in bytes, without the page cache, which the kernel can reclaim.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MemoryPeak {
    pub(super) total: usize,
    process: usize,
    sockets: usize,
}

impl fmt::Display for MemoryPeak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [total, process, sockets] =
            [self.total, self.process, self.sockets].map(|bytes| bytes / MIB);
        write!(f, "{total} MiB (process {process}, sockets {sockets})")
    }
}

/// A cgroup that is removed when dropped, which must follow the exit of its processes.
pub(super) struct MemoryCgroup {
    pub(super) directory: PathBuf,
    pub(super) limit: usize,
    /// The highest values of all samples.
    pub(super) peak: MemoryPeak,
    is_v2: bool,
}

impl MemoryCgroup {
    pub(super) fn create(limit: usize) -> anyhow::Result<Self> {
        let is_v2 = Path::new(MOUNT).join("cgroup.controllers").exists();
        let parent = if is_v2 {
            parent_v2()
        } else {
            own_directory("memory")
        };
        let directory = parent?.join(format!("maille-test-{:x}", rand::random::<u64>()));
        fs::create_dir(&directory)?;
        let cgroup = Self {
            directory,
            limit,
            peak: MemoryPeak::default(),
            is_v2,
        };
        if is_v2 {
            cgroup.write("memory.max", limit)?;
            // The file is absent if the kernel has no swap.
            cgroup.write("memory.swap.max", 0).ok();
        } else {
            cgroup.write("memory.limit_in_bytes", limit)?;
            cgroup.write("memory.swappiness", 0)?;
            // Version 1 counts sockets separately, and only once they have a limit. This one is
            // high enough to reveal an excess.
            cgroup.write("memory.kmem.tcp.limit_in_bytes", 2 * limit)?;
        }
        Ok(cgroup)
    }

    /// Updates `peak`.
    pub(super) fn sample(&mut self) -> anyhow::Result<()> {
        let (process, sockets) = if self.is_v2 {
            let sockets = self.read("memory.stat", "sock ")?;
            let others = sockets + self.read("memory.stat", "file ")?;
            (
                self.read("memory.current", "")?.saturating_sub(others),
                sockets,
            )
        } else {
            let process =
                self.read("memory.stat", "rss ")? + self.read("memory.kmem.usage_in_bytes", "")?;
            (process, self.read("memory.kmem.tcp.usage_in_bytes", "")?)
        };
        self.peak = MemoryPeak {
            total: self.peak.total.max(process + sockets),
            process: self.peak.process.max(process),
            sockets: self.peak.sockets.max(sockets),
        };
        Ok(())
    }

    /// Reads the number in the first line that starts with `prefix`.
    fn read(&self, file: &str, prefix: &str) -> anyhow::Result<usize> {
        let text = fs::read_to_string(self.directory.join(file))?;
        let value = text.lines().find_map(|line| line.strip_prefix(prefix));
        Ok(value
            .with_context(|| format!("{file} lacks `{prefix}`"))?
            .parse()?)
    }

    fn write(&self, file: &str, value: usize) -> anyhow::Result<()> {
        fs::write(self.directory.join(file), value.to_string())
            .with_context(|| format!("writing {file}"))
    }
}

impl Drop for MemoryCgroup {
    fn drop(&mut self) {
        fs::remove_dir(&self.directory).ok();
    }
}

/// Returns this process's cgroup for a version 1 controller, or for `""` in version 2.
fn own_directory(controller: &str) -> anyhow::Result<PathBuf> {
    let (membership, marker) = (
        fs::read_to_string("/proc/self/cgroup")?,
        format!(":{controller}:/"),
    );
    let found = membership.lines().find_map(|line| line.split_once(&marker));
    let (_, path) = found.context("the kernel has no memory controller")?;
    let mount = Path::new(MOUNT).join(controller);
    // A container may have its own cgroup mounted at the top.
    let nested = mount.join(path);
    Ok(if nested.exists() { nested } else { mount })
}

/// Returns the nearest cgroup whose children can have limits. In version 2, that excludes any
/// cgroup with processes, except the root.
fn parent_v2() -> anyhow::Result<PathBuf> {
    let own = own_directory("")?;
    let parent = own.ancestors().find(|directory| {
        let enabled = fs::read_to_string(directory.join("cgroup.subtree_control"));
        enabled.is_ok_and(|controllers| controllers.contains("memory"))
    });
    Ok(parent
        .context("the memory controller is not enabled")?
        .to_owned())
}
