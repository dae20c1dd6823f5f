//! Writes the certificate, key and roots as files for gRPC's `file_watcher`.
//!
//! All three paths resolve through one symlink to a generation directory. Replacing that link
//! updates them atomically, as Kubernetes does for a volume.

use super::certificate;
use aws_lc_rs::digest::{Context, SHA256};
use proxy_control::identity::Credentials;
use proxy_core::util::files::{FileError, io_error, write_private};
use proxy_core::util::supervise::ReadinessGuard;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;
use xds_api::backoff::Backoff;
use zeroize::Zeroizing;

/// Backoff between write attempts. The usual cause is a full disk.
const RETRY_BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(1), Duration::from_secs(60));
/// The symlink to the current generation.
const CURRENT: &str = "..current";
/// The name prefix of generation directories.
const GENERATION_PREFIX: &str = "..generation-";
const CERTIFICATE: &str = "certificate.pem";
const KEY: &str = "key.pem";
const ROOTS: &str = "roots.pem";

/// The directory of certificate files that a gRPC app watches.
#[derive(Debug, Clone)]
pub(crate) struct CertificateFiles {
    directory: PathBuf,
}

impl CertificateFiles {
    /// Creates a writer for `directory`.
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Writes a generation and switches to it atomically.
    pub(crate) fn write(&self, credentials: &Credentials) -> Result<(), FileError> {
        proxy_core::util::files::ensure_private_directory(&self.directory)?;
        let chain = certificate::chain(credentials);
        let key = certificate::key(credentials);
        let roots = certificate::roots(credentials);
        let files = [(CERTIFICATE, &chain), (KEY, &key), (ROOTS, &roots)];
        let name = generation(&files);
        let before = fs::read_link(self.path(CURRENT)).ok();
        if before.as_deref() != Some(Path::new(&name)) || !self.is_complete(&name, &files) {
            self.write_generation(&name, &files)?;
            self.link(CURRENT, Path::new(&name))?;
        }
        for (file, _) in files {
            self.link(file, &Path::new(CURRENT).join(file))?;
        }
        // Retain the previous generation for readers that have just followed the old link.
        let retained = [Some(PathBuf::from(&name)), before];
        self.remove_old_generations(&retained);
        Ok(())
    }

    /// Rewrites the files whenever the credentials change. Drops `written` after the first success.
    pub(super) async fn run(
        self,
        mut credentials: watch::Receiver<Option<Arc<Credentials>>>,
        written: ReadinessGuard,
    ) {
        let mut written = Some(written);
        let mut backoff = RETRY_BACKOFF;
        loop {
            let current = credentials.borrow_and_update().clone();
            // Write on a blocking thread, so that a stalled disk does not block the agent.
            let files = self.clone();
            let writing = spawn_blocking(move || current.map(|current| files.write(&current)));
            let retry_delay = match writing.await.unwrap_or_default() {
                None => None,
                Some(Ok(())) => {
                    backoff.reset();
                    written.take();
                    None
                }
                Some(Err(error)) => {
                    let error = &error as &dyn std::error::Error;
                    warn!(error, "cannot write the certificate files; retrying");
                    Some(backoff.next_delay())
                }
            };
            tokio::select! {
                changed = credentials.changed() => if changed.is_err() { return },
                () = sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
            }
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns whether a generation has the expected contents. A power cut may have truncated it.
    fn is_complete(&self, name: &str, files: &[(&str, &String)]) -> bool {
        let directory = self.path(name);
        let mut files = files.iter();
        files.all(|(file, text)| {
            let found = fs::read(directory.join(file)).map(Zeroizing::new);
            found.is_ok_and(|found| *found == text.as_bytes())
        })
    }

    /// Writes and syncs a generation. After a crash, the application may read it before the agent
    /// checks it.
    fn write_generation(&self, name: &str, files: &[(&str, &String)]) -> Result<(), FileError> {
        let directory = self.path(name);
        match DirBuilder::new().mode(0o700).create(&directory) {
            // Left over from an interrupted run.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            result => result.map_err(io_error("create directory", &directory))?,
        }
        for (file, text) in files {
            write_private(&directory.join(file), text.as_bytes())?;
        }
        proxy_core::util::files::sync_directory(&directory.join(KEY))?;
        proxy_core::util::files::sync_directory(&directory)
    }

    /// Atomically points a symlink at `target`, unless it already points there.
    fn link(&self, name: &str, target: &Path) -> Result<(), FileError> {
        let path = self.path(name);
        if fs::read_link(&path).is_ok_and(|found| found == target) {
            return Ok(());
        }
        let temp_link = self.path(&format!("..new-{name}"));
        proxy_core::util::files::remove(&temp_link)?;
        symlink(target, &temp_link).map_err(io_error("create symlink", &temp_link))?;
        fs::rename(&temp_link, &path).map_err(io_error("replace", &path))
    }

    fn remove_old_generations(&self, retained: &[Option<PathBuf>]) {
        let entries = fs::read_dir(&self.directory).into_iter().flatten();
        for name in entries.flatten().map(|entry| entry.file_name()) {
            let is_retained = retained.iter().flatten().any(|it| it.as_os_str() == name);
            if is_retained || !name.to_string_lossy().starts_with(GENERATION_PREFIX) {
                continue;
            }
            let path = self.directory.join(name);
            if let Err(error) = fs::remove_dir_all(&path) {
                warn!(path = %path.display(), %error, "cannot remove an old key directory");
            }
        }
    }
}

/// Names a generation by content hash, so that a restart with the same certificate changes nothing.
fn generation(files: &[(&str, &String)]) -> String {
    let mut hash = Context::new(&SHA256);
    for (_, text) in files {
        hash.update(&text.len().to_be_bytes());
        hash.update(text.as_bytes());
    }
    let hash = hex::encode(&hash.finish().as_ref()[..16]);
    format!("{GENERATION_PREFIX}{hash}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures_util::FutureExt;
    use proxy_control::testing::{TestCa, stall_disk};
    use proxy_core::util::supervise::Readiness;
    use proxy_rules::testing::spiffe;
    use std::os::unix::fs::MetadataExt;
    use std::pin::pin;

    fn read(directory: &Path) -> [String; 3] {
        [CERTIFICATE, KEY, ROOTS].map(|name| fs::read_to_string(directory.join(name)).unwrap())
    }

    fn expected(credentials: &Credentials) -> [String; 3] {
        [
            certificate::chain(credentials),
            certificate::key(credentials).to_string(),
            certificate::roots(credentials),
        ]
    }

    fn generations(directory: &Path) -> usize {
        let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
        let names = entries.map(|entry| entry.file_name().into_string().unwrap());
        names
            .filter(|name| name.starts_with(GENERATION_PREFIX))
            .count()
    }

    #[test]
    fn files_change_atomically_and_are_private_to_the_owner() {
        let outer = tempfile::tempdir().unwrap();
        let directory = outer.path().join("files");
        let files = CertificateFiles::new(directory.clone());
        let authority = TestCa::new();
        for count in 1..=4 {
            let credentials = authority.credentials(&spiffe("shop", "web"));
            // A reader that resolved the link before the change must still see all the old files.
            let old = fs::read_link(directory.join(CURRENT)).map(|name| directory.join(name));
            let before = old.as_ref().map(|old| read(old)).ok();
            files.write(&credentials).unwrap();
            assert_eq!(read(&directory), expected(&credentials));
            assert_eq!(old.map(|old| read(&old)).ok(), before);
            assert_eq!(generations(&directory), count.min(2));
        }
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!(mode(&directory), 0o700);
        assert_eq!(mode(&directory.join(CURRENT)), 0o700);
        assert_eq!(mode(&directory.join(KEY)), 0o600);
    }

    #[test]
    fn rewriting_the_same_certificate_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let files = CertificateFiles::new(directory.path().to_owned());
        let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
        let links = || {
            let names = [CURRENT, CERTIFICATE, KEY, ROOTS];
            names.map(|name| {
                fs::symlink_metadata(directory.path().join(name))
                    .unwrap()
                    .ino()
            })
        };
        files.write(&credentials).unwrap();
        let before = links();
        files.write(&credentials).unwrap();
        assert_eq!(links(), before);
    }

    #[test]
    fn truncated_file_is_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let files = CertificateFiles::new(directory.path().to_owned());
        let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
        files.write(&credentials).unwrap();
        fs::write(directory.path().join(KEY), "").unwrap();
        files.write(&credentials).unwrap();
        assert_eq!(read(directory.path()), expected(&credentials));
    }

    #[tokio::test]
    async fn stalled_disk_does_not_block_the_runtime() {
        let directory = tempfile::tempdir().unwrap();
        let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
        let [chain, key, roots] = expected(&credentials);
        let name = generation(&[(CERTIFICATE, &chain), (KEY, &key), (ROOTS, &roots)]);
        let generation = directory.path().join(name);
        fs::create_dir(&generation).unwrap();
        let resume = stall_disk(generation.join(CERTIFICATE));

        let readiness = Readiness::default();
        let (_publish, receiver) = watch::channel(Some(credentials.clone()));
        let files = CertificateFiles::new(directory.path().to_owned());
        let mut running = pin!(files.run(receiver, readiness.wait_for("files")));
        assert!(running.as_mut().now_or_never().is_none());
        assert!(resume(), "the runtime thread blocked on the disk");
        let written = async {
            tokio::select! {
                () = running => {}
                () = readiness.ready() => {}
            }
        };
        let written = tokio::time::timeout(Duration::from_secs(10), written).await;
        assert!(written.is_ok(), "the files were not rewritten");
        assert_eq!(read(directory.path()), expected(&credentials));
    }

    #[test]
    fn preexisting_regular_files_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        for name in [CERTIFICATE, KEY] {
            fs::write(directory.path().join(name), "written by another program").unwrap();
        }
        let credentials = TestCa::new().credentials(&spiffe("shop", "web"));
        CertificateFiles::new(directory.path().to_owned())
            .write(&credentials)
            .unwrap();
        assert_eq!(read(directory.path()), expected(&credentials));
    }
}
