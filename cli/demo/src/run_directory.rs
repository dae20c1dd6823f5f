//! A run's directory: holds all files that the demo creates, and the records needed for cleanup.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::util::binaries;
use rand::Rng;

/// A Unix socket path holds 107 bytes (unix(7)), and this is the longest below a run's directory.
const MAX_PATH_LEN: usize = 107 - "/stranger-envoy/data/agent.sock".len();
/// The file that identifies the process that owns the run.
const OWNER_FILE: &str = "owner";
/// The subdirectory with one file per process, named by PID.
const PROCESSES_DIR: &str = "processes";

/// A PID with its start time, which guards against PID reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId {
    pub(crate) pid: u32,
    started: u64,
}

impl ProcessId {
    /// Returns the live process with this PID, if any.
    pub(crate) fn from_pid(pid: u32) -> Option<ProcessId> {
        // Field 22 of proc_pid_stat(5). Field 2, the name, may contain spaces and ends at the last
        // `)`.
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields = stat
            .rsplit_once(')')?
            .1
            .split_whitespace()
            .collect::<Vec<_>>();
        let alive = !matches!(fields.first(), Some(&"Z" | &"X"));
        let started = fields.get(19)?.parse().ok()?;
        alive.then_some(ProcessId { pid, started })
    }

    pub(crate) fn current() -> Option<ProcessId> {
        ProcessId::from_pid(std::process::id())
    }

    pub(crate) fn is_alive(self) -> bool {
        ProcessId::from_pid(self.pid) == Some(self)
    }

    /// Formats the ID for storage.
    pub(crate) fn encode(self) -> String {
        format!("{} {}", self.pid, self.started)
    }

    /// Parses the stored form.
    pub(crate) fn parse(text: &str) -> Option<ProcessId> {
        let (pid, started) = text.trim().split_once(' ')?;
        Some(ProcessId {
            pid: pid.parse().ok()?,
            started: started.parse().ok()?,
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct RunDirectory {
    path: PathBuf,
    id: String,
}

impl RunDirectory {
    /// Creates the directory of a new run below `root`.
    pub(crate) fn create(root: &Path) -> Outcome<RunDirectory> {
        let id = format!("{:04x}", rand::rng().next_u32() & 0xffff);
        let path = root.join(&id);
        let created = std::fs::create_dir_all(root)
            .and_then(|()| create_dir(&path))
            .and_then(|()| create_dir(&path.join(PROCESSES_DIR)));
        created.map_err(|error| {
            Failure::failed(format!("cannot create {}", path.display()))
                .caused_by(error)
                .hint("pass --directory DIR")
        })?;
        let run = RunDirectory { path, id };
        let owner = ProcessId::current().ok_or_else(|| {
            Failure::failed("/proc is not mounted").hint("mount -t proc proc /proc")
        })?;
        run.write(OWNER_FILE, &owner.encode())?;
        Ok(run)
    }

    /// Opens an existing run.
    pub(crate) fn open(path: &Path) -> Option<RunDirectory> {
        let id = path.file_name()?.to_str()?.to_string();
        path.join(OWNER_FILE).exists().then(|| RunDirectory {
            path: path.to_path_buf(),
            id,
        })
    }

    /// Returns this user's runs below `root` whose owner has exited. Files of other users must not
    /// decide which processes are killed.
    pub(crate) fn abandoned(root: &Path) -> Vec<RunDirectory> {
        let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
        entries
            .map(|entry| entry.path())
            .filter(|path| is_private(path))
            .filter_map(|path| RunDirectory::open(&path))
            .filter(|run| !run.owner().is_some_and(ProcessId::is_alive))
            .collect()
    }

    fn owner(&self) -> Option<ProcessId> {
        ProcessId::parse(&std::fs::read_to_string(self.path.join(OWNER_FILE)).ok()?)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the run's ID, which appears in the names of the resources that it creates elsewhere.
    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Writes a file below the directory.
    pub(crate) fn write(&self, name: &str, text: &str) -> Outcome<PathBuf> {
        self.write_as(name, text, 0o666)
    }

    /// Writes a file that only its owner can read, from its creation on.
    pub(crate) fn write_secret(&self, name: &str, text: &str) -> Outcome<PathBuf> {
        self.write_as(name, text, 0o400)
    }

    fn write_as(&self, name: &str, text: &str, mode: u32) -> Outcome<PathBuf> {
        let path = self.path.join(name);
        let dir = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(mode);
        let result = dir
            .and_then(|()| options.open(&path))
            .and_then(|mut file| file.write_all(text.as_bytes()));
        result.context(format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Records a process, so that cleanup can kill it.
    pub(crate) fn record(&self, pid: u32) -> Outcome {
        match ProcessId::from_pid(pid) {
            Some(id) => self
                .write(&format!("{PROCESSES_DIR}/{pid}"), &id.encode())
                .map(drop),
            // The process has already exited.
            None => Ok(()),
        }
    }

    /// Returns the run's processes that are still alive.
    pub(crate) fn processes(&self) -> Vec<ProcessId> {
        let entries = std::fs::read_dir(self.path.join(PROCESSES_DIR))
            .into_iter()
            .flatten()
            .flatten();
        let recorded = entries
            .filter_map(|entry| ProcessId::parse(&std::fs::read_to_string(entry.path()).ok()?));
        recorded.filter(|process| process.is_alive()).collect()
    }

    /// Removes the directory. With `keep`, removes only the owner and process records.
    pub(crate) fn remove(&self, keep: bool) -> std::io::Result<()> {
        if !keep {
            return std::fs::remove_dir_all(&self.path);
        }
        std::fs::remove_dir_all(self.path.join(PROCESSES_DIR))?;
        std::fs::remove_file(self.path.join(OWNER_FILE))
    }
}

/// Returns the parent directory of runs: `requested`, else `target/dev` of the checkout that built
/// this binary, else a temporary directory. Sidecars run as a separate user, so every ancestor must
/// be traversable by others, which a home directory often is not.
pub(crate) fn root(requested: Option<&Path>) -> Outcome<PathBuf> {
    if let Some(requested) = requested {
        return is_usable(requested).then(|| requested.to_path_buf()).ok_or_else(|| {
            let message = format!("cannot use {}: the path is too long, or other users cannot access it", requested.display());
            Failure::new(Exit::Refused, message).hint("sidecars run as a separate user: choose a short path that other users can traverse")
        });
    }
    let checkout = binaries::target_dir().map(|target| target.join("dev"));
    let user = rustix::process::geteuid().as_raw();
    let temporary = std::env::temp_dir().join(format!("maille-dev-{user}"));
    checkout
        .filter(|path| is_usable(path))
        .or_else(|| (is_usable(&temporary) && claim_dir(&temporary)).then_some(temporary))
        .ok_or_else(|| {
            let message =
                "cannot find a run directory that this user owns and other users can access";
            Failure::failed(message).hint("pass --directory DIR")
        })
}

/// Creates a directory in a world-writable location, or reuses it if it is this user's. It is never
/// removed: its next owner could replace the files that root runs and deletes below it.
fn claim_dir(path: &Path) -> bool {
    let _may_exist = create_dir(path);
    is_private(path)
}

/// Returns whether only this user can write to a directory. Symlinks are not followed, because
/// another user may own the link.
fn is_private(dir: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    dir.symlink_metadata()
        .is_ok_and(|entry| entry.is_dir() && entry.uid() == user && entry.mode() & 0o022 == 0)
}

fn is_usable(path: &Path) -> bool {
    let is_traversable = |dir: &Path| dir.metadata().map_or(true, |data| data.mode() & 0o001 != 0);
    let is_unprivileged = !rustix::process::geteuid().is_root();
    path.as_os_str().len() + "/0000".len() <= MAX_PATH_LEN
        && path.is_absolute()
        && (is_unprivileged || path.ancestors().all(is_traversable))
}

/// Creates a new directory that other users can traverse, regardless of the umask.
fn create_dir(dir: &Path) -> std::io::Result<()> {
    DirBuilder::new().mode(0o755).create(dir)?;
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn process_id_detects_pid_reuse() {
        let current = ProcessId::current().unwrap();
        assert!(current.is_alive());
        assert_eq!(ProcessId::parse(&current.encode()), Some(current));
        assert!(
            !ProcessId {
                started: current.started + 1,
                ..current
            }
            .is_alive()
        );
    }

    #[test]
    fn only_runs_without_an_owner_are_abandoned() {
        let root = tempfile::tempdir().unwrap();
        let run = RunDirectory::create(root.path()).unwrap();
        assert!(RunDirectory::abandoned(root.path()).is_empty());
        run.write(OWNER_FILE, "1 1").unwrap();
        let abandoned = RunDirectory::abandoned(root.path());
        assert_eq!(
            abandoned.iter().map(RunDirectory::id).collect::<Vec<_>>(),
            [run.id()]
        );
    }

    #[test]
    fn world_writable_directories_are_not_claimed_or_cleaned() {
        let root = tempfile::tempdir().unwrap();
        let fresh = root.path().join("fresh");
        assert!(claim_dir(&fresh) && claim_dir(&fresh));
        let link = root.path().join("link");
        std::os::unix::fs::symlink(&fresh, &link).unwrap();
        assert!(!claim_dir(&link));

        let run = RunDirectory::create(root.path()).unwrap();
        run.write(OWNER_FILE, "1 1").unwrap();
        assert_eq!(RunDirectory::abandoned(root.path()).len(), 1);
        let open = std::fs::Permissions::from_mode(0o777);
        std::fs::set_permissions(run.path(), open).unwrap();
        assert!(!claim_dir(run.path()));
        assert!(RunDirectory::abandoned(root.path()).is_empty());
    }

    #[test]
    fn secret_is_readable_only_by_its_owner() {
        let root = tempfile::tempdir().unwrap();
        let run = RunDirectory::create(root.path()).unwrap();
        let token = run.write_secret("web/token", "secret").unwrap();
        assert_eq!(token.metadata().unwrap().mode() & 0o777, 0o400);
    }

    #[test]
    fn recorded_processes_are_found_while_they_live() {
        let root = tempfile::tempdir().unwrap();
        let run = RunDirectory::create(root.path()).unwrap();
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        run.record(child.id()).unwrap();
        assert_eq!(
            run.processes()
                .iter()
                .map(|process| process.pid)
                .collect::<Vec<_>>(),
            [child.id()]
        );
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(run.processes().is_empty());
    }
}
