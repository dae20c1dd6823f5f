//! Decides which backups of a series are trimmed and deleted.
//!
//! A file loses issuance records only if a later one, which is verified and on disk, has them. The
//! newest backup is never changed.

use std::io;
use std::path::Path;

use cli_core::printer::eprint;

use super::partial;
use super::series::BackupFile;

/// The backups of a series, oldest first.
#[derive(Debug)]
pub(super) struct Retention<'a> {
    pub(super) directory: &'a Path,
    pub(super) backups: Vec<BackupFile>,
    /// Whether the controller lacks records that it has not pruned. An older backup may then have
    /// their only copy. Otherwise, the records that only it has are past their retention.
    pub(super) lacks_records: bool,
}

impl Retention<'_> {
    /// Deletes all but `keep` backups, and trims the others. The new backup is the last one.
    pub(super) fn prune(mut self, keep: usize) -> io::Result<()> {
        partial::delete_abandoned(self.directory, partial::is_old)?;
        let surplus = self.backups.len().saturating_sub(keep);
        let mut retained = self.backups.split_off(surplus);
        // Oldest first: if one cannot be deleted, a retried job must not displace the newer ones.
        for backup in std::mem::take(&mut self.backups) {
            if self.is_protected(&backup) {
                eprint(&format!(
                    "retained {}: it may have the only copy of issuance records",
                    backup.path.display()
                ));
                self.backups.push(backup);
            } else {
                partial::delete(&backup.path)?;
            }
        }
        self.backups.append(&mut retained);
        self.trim().map(drop)
    }

    /// Frees at least `needed` bytes for a new backup, and returns whether that was possible.
    ///
    /// Prefers the steps that lose nothing, and deletes no backup unless that can be enough.
    pub(super) fn make_room(&mut self, needed: u64) -> io::Result<bool> {
        let needed = needed.max(1);
        let mut freed = partial::delete_abandoned(self.directory, partial::is_old_or_unlocked)?;
        loop {
            // On a full disk, even a trimmed copy fits only after a deletion.
            freed += self.trim()?;
            if freed >= needed {
                return Ok(true);
            }
            let deletable = self.deletable();
            let bytes = deletable.iter().map(|index| self.backups[*index].bytes);
            if freed + bytes.sum::<u64>() < needed {
                return Ok(false);
            }
            let oldest = self.backups.remove(deletable[0]);
            partial::delete(&oldest.path)?;
            freed += oldest.bytes;
        }
    }

    /// Returns the indexes of the unprotected backups before the newest one that can be restored.
    fn deletable(&self) -> Vec<usize> {
        let newest = self.backups.iter().rposition(BackupFile::is_readable);
        let older = 0..newest.unwrap_or(0);
        Vec::from_iter(older.filter(|index| !self.is_protected(&self.backups[*index])))
    }

    fn is_protected(&self, backup: &BackupFile) -> bool {
        self.lacks_records && backup.has_unique_records()
    }

    /// Trims each backup for which there is space, and returns the freed bytes.
    fn trim(&mut self) -> io::Result<u64> {
        let mut freed = 0;
        for backup in &mut self.backups {
            match backup.trim(self.directory) {
                Ok(bytes) => freed += bytes,
                // The next run that needs the space tries again.
                Err(error) if partial::is_out_of_space(&error) => {}
                // Another host has deleted it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(freed)
    }
}

#[cfg(test)]
mod tests;
