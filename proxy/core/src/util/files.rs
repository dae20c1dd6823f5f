//! Persistent files: written atomically, versioned and checksummed, in a private directory.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use xds_api::runtime::atomic_file::{StagedFile, sync_parent};

/// The header: magic, version and body length.
const HEADER_LEN: usize = 8 + 4 + 8;
/// The trailing CRC-32C of the header and body.
const CHECKSUM_LEN: usize = 4;
/// Far above a snapshot of 2,048 destinations with many endpoints each. A larger file is corrupt.
const MAX_FILE_LEN: u64 = 256 * 1024 * 1024;

/// The magic and version that identify a kind of file.
#[derive(Debug, Clone, Copy)]
pub struct FileFormat {
    pub magic: [u8; 8],
    /// The version to write. The caller handles any older readable versions.
    pub version: u32,
}

/// An unusable file. Never fatal, because the proxy can fetch the contents from a controller.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A file system operation failed.
    #[error("cannot {doing} {path}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The file's contents are corrupt.
    #[error("{path} is corrupt ({what}); ignoring it")]
    Corrupt {
        path: PathBuf,
        /// The check that failed.
        what: &'static str,
    },
    /// Another version of the proxy wrote the file.
    #[error("{path} has format version {found}, but this proxy reads version {known}; ignoring it")]
    Version {
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The format version that this proxy reads.
        known: u32,
    },
    /// The directory belongs to another user, who could read its contents.
    #[error(
        "{path} is owned by user {owner}, but this process runs as user {user}; change its owner or set another dataDir"
    )]
    Owner {
        path: PathBuf,
        /// The directory owner's UID.
        owner: u32,
        /// This process's UID.
        user: u32,
    },
}

/// Returns a function that adds the operation and the path to an IO error.
pub fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FileError {
    let path = path.to_owned();
    move |source| FileError::Io {
        doing,
        path,
        source,
    }
}

/// Creates a directory with mode 0700, or restricts an existing one to its owner.
pub fn ensure_private_directory(path: &Path) -> Result<(), FileError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(io_error("create directory", path))?;
    let metadata = fs::metadata(path).map_err(io_error("stat", path))?;
    let user = rustix::process::geteuid().as_raw();
    if metadata.uid() != user {
        return Err(FileError::Owner {
            path: path.to_owned(),
            owner: metadata.uid(),
            user,
        });
    }
    if metadata.mode() & 0o077 != 0 {
        let private = Permissions::from_mode(0o700);
        fs::set_permissions(path, private).map_err(io_error("restrict permissions of", path))?;
    }
    Ok(())
}

/// Returns the contents of a file with this body.
pub(crate) fn encode(format: FileFormat, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_LEN + body.len() + CHECKSUM_LEN);
    bytes.extend_from_slice(&format.magic);
    bytes.extend_from_slice(&format.version.to_be_bytes());
    bytes.extend_from_slice(&(body.len() as u64).to_be_bytes());
    bytes.extend_from_slice(body);
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Writes a file atomically. During a takeover, two gateways may do so at once.
pub fn write(path: &Path, format: FileFormat, body: &[u8]) -> Result<(), FileError> {
    let temp = path.with_extension("new");
    let staged = StagedFile::write(temp.clone(), 0o600, &encode(format, body));
    let staged = staged.map_err(io_error("write", &temp))?;
    staged.persist(path).map_err(io_error("replace", path))
}

/// Writes a file with mode 0600 in place, and syncs it.
pub fn write_private(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(path).map_err(io_error("create", path))?;
    file.write_all(bytes).map_err(io_error("write", path))?;
    file.sync_all().map_err(io_error("sync", path))
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Syncs the parent directory of `path`, so that creations, renames and removals survive a power
/// cut.
pub fn sync_directory(path: &Path) -> Result<(), FileError> {
    sync_parent(path).map_err(io_error("sync the directory of", path))
}

/// Reads and verifies a file's body. Returns `None` if the file does not exist.
pub fn read(path: &Path, format: FileFormat) -> Result<Option<Vec<u8>>, FileError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", path)(error)),
    };
    let mut bytes = Vec::new();
    file.take(MAX_FILE_LEN)
        .read_to_end(&mut bytes)
        .map_err(io_error("read", path))?;
    decode(path, format, bytes).map(Some)
}

/// Verifies the output of [`encode`], and returns its body. `path` appears in errors.
pub(crate) fn decode(
    path: &Path,
    format: FileFormat,
    mut bytes: Vec<u8>,
) -> Result<Vec<u8>, FileError> {
    let corrupt = |what| FileError::Corrupt {
        path: path.to_owned(),
        what,
    };
    let split = bytes.len().checked_sub(CHECKSUM_LEN);
    let split = split.filter(|split| *split >= HEADER_LEN);
    let split = split.ok_or_else(|| corrupt("truncated"))?;
    if bytes[..8] != format.magic {
        return Err(corrupt("wrong file type"));
    }
    if bytes[split..] != crc32c::crc32c(&bytes[..split]).to_be_bytes() {
        return Err(corrupt("checksum mismatch"));
    }
    let mut version = [0; 4];
    version.copy_from_slice(&bytes[8..12]);
    let found = u32::from_be_bytes(version);
    if found != format.version {
        return Err(FileError::Version {
            path: path.to_owned(),
            found,
            known: format.version,
        });
    }
    if bytes[12..HEADER_LEN] != ((split - HEADER_LEN) as u64).to_be_bytes() {
        return Err(corrupt("length mismatch"));
    }
    bytes.truncate(split);
    bytes.drain(..HEADER_LEN);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const FORMAT: FileFormat = FileFormat {
        magic: *b"MAILLETS",
        version: 1,
    };

    #[test]
    fn file_round_trips_and_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let inner = directory.path().join("data");
        ensure_private_directory(&inner).unwrap();
        let path = inner.join("file");
        assert!(read(&path, FORMAT).unwrap().is_none());
        write(&path, FORMAT, b"first").unwrap();
        write(&path, FORMAT, b"second").unwrap();
        assert_eq!(read(&path, FORMAT).unwrap().unwrap(), b"second");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::metadata(&inner).unwrap().mode() & 0o777, 0o700);
        remove(&path).unwrap();
        remove(&path).unwrap();
    }

    #[test]
    fn concurrent_writers_never_corrupt_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::thread::scope(|scope| {
            for length in [10, 10_000] {
                let path = &path;
                scope.spawn(move || {
                    for _ in 0..20 {
                        write(path, FORMAT, &vec![1; length]).unwrap();
                        read(path, FORMAT).unwrap().unwrap();
                    }
                });
            }
        });
    }

    #[test]
    fn existing_directory_is_made_private() {
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
        ensure_private_directory(directory.path()).unwrap();
        let mode = fs::metadata(directory.path()).unwrap().mode();
        assert_eq!(mode & 0o777, 0o700);
    }

    #[test]
    fn corruption_and_truncation_are_detected_at_every_offset() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        write(&path, FORMAT, b"what matters").unwrap();
        let original = fs::read(&path).unwrap();
        for offset in 0..original.len() {
            let mut flipped = original.clone();
            flipped[offset] ^= 1;
            fs::write(&path, &flipped).unwrap();
            assert!(read(&path, FORMAT).is_err(), "byte {offset} changed");
            fs::write(&path, &original[..offset]).unwrap();
            assert!(read(&path, FORMAT).is_err(), "truncated at {offset}");
        }
    }

    #[test]
    fn other_format_version_is_rejected_with_both_versions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let next = FileFormat {
            version: 2,
            ..FORMAT
        };
        write(&path, next, b"later").unwrap();
        let error = read(&path, FORMAT).unwrap_err().to_string();
        assert!(error.contains("has format version 2, but this proxy reads version 1"));
    }
}
