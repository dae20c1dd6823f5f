//! How much room the disk has, and when to refuse writes because of it.

use std::path::{Path, PathBuf};

use super::StoreError;

/// Room that is kept for what must still be written when writes are refused: votes, leaders' first entries, two snapshots being written.
const MIN_RESERVE: u64 = 48 << 20;
/// On a large disk the reserve grows to this, and no further.
const MAX_RESERVE: u64 = 1 << 30;
/// The part of the disk that is kept free between the two.
const RESERVE_DIVISOR: u64 = 20;

/// Watches the file system that a directory stands on.
#[derive(Debug, Clone)]
pub struct DiskMonitor {
    path: PathBuf,
    reserve: Option<u64>,
}

/// What there is, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// What an ordinary user may still write.
    pub free: u64,
    /// What is kept.
    pub reserve: u64,
    /// All that the disk has, used or not.
    pub total: u64,
}

impl DiskUsage {
    /// Whether new writes are taken.
    pub fn accepts_writes(&self) -> bool {
        self.free >= self.reserve
    }
}

impl DiskMonitor {
    /// Watches the file system of `path`, keeping `reserve` bytes, or by default a twentieth of it within the limits above.
    pub fn new(path: &Path, reserve: Option<u64>) -> Self {
        Self {
            path: path.to_path_buf(),
            reserve,
        }
    }

    /// What there is now.
    pub fn usage(&self) -> Result<DiskUsage, StoreError> {
        let stats = rustix::fs::statvfs(&self.path)
            .map_err(|e| StoreError::io("read the free space of", &self.path, e.into()))?;
        let total = stats.f_blocks.saturating_mul(stats.f_frsize);
        Ok(DiskUsage {
            free: stats.f_bavail.saturating_mul(stats.f_frsize),
            reserve: self.reserve.unwrap_or_else(|| default_reserve(total)),
            total,
        })
    }
}

fn default_reserve(total: u64) -> u64 {
    (total / RESERVE_DIVISOR).clamp(MIN_RESERVE, MAX_RESERVE)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn default_reserve_scales_with_the_disk_within_bounds() {
        assert_eq!(default_reserve(100 << 20), MIN_RESERVE);
        assert_eq!(default_reserve(10 << 30), (10 << 30) / RESERVE_DIVISOR);
        assert_eq!(default_reserve(1 << 40), MAX_RESERVE);
    }

    #[test]
    fn writes_are_rejected_before_the_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        assert!(
            DiskMonitor::new(dir.path(), Some(1))
                .usage()
                .unwrap()
                .accepts_writes()
        );
        assert!(
            !DiskMonitor::new(dir.path(), Some(u64::MAX))
                .usage()
                .unwrap()
                .accepts_writes()
        );
    }
}
