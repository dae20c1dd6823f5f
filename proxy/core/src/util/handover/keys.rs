//! The private keys for the next process, in a file that exists only in memory (`memfd_create(2)`).
//! With them, the next process serves HTTPS although no controller is reachable.

use crate::util::files;
use crate::util::files::FileFormat;
use anyhow::Context;
use prost::Message;
use rustix::fs::{MemfdFlags, memfd_create};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use tracing::warn;
use zeroize::Zeroize;

const FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLEGK",
    version: 1,
};
/// The file's name in `/proc/PID/fd`.
const NAME: &str = "maille-gateway-keys";

/// Private keys in DER, by key ID.
#[derive(PartialEq, Message)]
#[prost(skip_debug)]
struct KeyRecord {
    #[prost(btree_map = "string, bytes", tag = "1")]
    keys: BTreeMap<String, Vec<u8>>,
}

pub(super) struct KeyFile {
    /// `None` if it cannot be created.
    file: Option<File>,
    record: KeyRecord,
}

impl fmt::Debug for KeyFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.record.keys.keys()).finish()
    }
}

impl KeyFile {
    /// Reads an inherited file, or else creates an empty one.
    pub(super) fn open(inherited: Option<File>) -> Self {
        let record = inherited.as_ref().map(read).transpose();
        let record = record.unwrap_or_else(|error| {
            let error = format!("{error:#}");
            warn!(
                error,
                "cannot read the previous process's private keys; waiting for a controller"
            );
            None
        });
        let create = || {
            let created = memfd_create(NAME, MemfdFlags::CLOEXEC).inspect_err(|error| {
                warn!(%error, "cannot keep the private keys for the next process; it will need a reachable controller");
            });
            created.ok().map(File::from)
        };
        Self {
            file: inherited.or_else(create),
            record: record.unwrap_or_default(),
        }
    }

    pub(super) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().map(AsFd::as_fd)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Vec<u8>)> {
        self.record.keys.iter()
    }

    /// Adds keys without writing the file. Returns whether any was new.
    pub(super) fn extend<'a>(&mut self, added: impl Iterator<Item = (&'a str, &'a [u8])>) -> bool {
        let keys = &mut self.record.keys;
        let before = keys.len();
        for (id, der) in added {
            keys.entry(id.to_owned()).or_insert_with(|| der.to_vec());
        }
        keys.len() > before
    }

    /// Removes keys without writing the file. Returns whether there were any.
    pub(super) fn retain(&mut self, is_used: impl Fn(&str) -> bool) -> bool {
        let unused = self.record.keys.extract_if(.., |id, _| !is_used(id));
        unused.map(|(_, mut der)| der.zeroize()).count() > 0
    }

    pub(super) fn write(&self) {
        let Some(file) = &self.file else { return };
        let mut body = self.record.encode_to_vec();
        let mut bytes = files::encode(FORMAT, &body);
        // The processes share the file's offset, so none may depend on it.
        let written = file.write_all_at(&bytes, 0);
        if let Err(error) = written.and_then(|()| file.set_len(bytes.len() as u64)) {
            warn!(%error, "cannot keep the private keys for the next process; it will need a reachable controller");
        }
        body.zeroize();
        bytes.zeroize();
    }
}

fn read(file: &File) -> anyhow::Result<KeyRecord> {
    let mut bytes = vec![0; usize::try_from(file.metadata()?.len())?];
    file.read_exact_at(&mut bytes, 0)?;
    let mut body = files::decode(Path::new(NAME), FORMAT, bytes)?;
    let record = KeyRecord::decode(body.as_slice());
    body.zeroize();
    record.context("cannot decode the keys")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn inherit(previous: &KeyFile) -> Vec<(String, Vec<u8>)> {
        let file = previous.file.as_ref().unwrap().try_clone().unwrap();
        KeyFile::open(Some(file)).record.keys.into_iter().collect()
    }

    #[test]
    fn next_process_gets_the_keys_in_use_unless_the_file_is_torn() {
        let mut keys = KeyFile::open(None);
        assert!(keys.extend([("old", &b"first"[..]), ("new", b"second")].into_iter()));
        keys.write();
        assert_eq!(inherit(&keys).len(), 2);
        assert!(keys.retain(|id| id == "new"));
        keys.write();
        assert_eq!(inherit(&keys), [("new".to_owned(), b"second".to_vec())]);
        keys.file.as_ref().unwrap().write_all_at(b"x", 30).unwrap();
        assert!(inherit(&keys).is_empty());
    }

    #[test]
    fn reads_format_version_1() {
        let keys = KeyFile::open(None);
        let format = FileFormat {
            magic: *b"MAILLEGK",
            version: 1,
        };
        let bytes = files::encode(format, b"\x0a\x09\x0a\x02id\x12\x03der");
        keys.file.as_ref().unwrap().write_all_at(&bytes, 0).unwrap();
        assert_eq!(inherit(&keys), [("id".to_owned(), b"der".to_vec())]);
    }
}
