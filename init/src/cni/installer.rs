//! Installs or removes the CNI plugin on a node, and keeps reconciling it, because other tools drop
//! the plugin when they rewrite the network configuration.

use std::{
    env,
    fs::{self, Permissions},
    io,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use rustix::{
    fs::inotify::{self, CreateFlags, WatchFlags},
    io::{read, retry_on_intr},
};
use xds_api::runtime::atomic_file::StagedFile;

use super::conflist::{self, PLUGIN};
use crate::{apply::Outcome, args::Cni, error::InitError};

/// The extensions of network configurations: a plugin list, or a single plugin.
const LIST_EXTENSION: &str = "conflist";
const SINGLE_EXTENSIONS: [&str; 2] = ["conf", "json"];
/// The extension of a single-plugin configuration's backup, while a list replaces it.
const BACKUP_EXTENSION: &str = "maille";
/// The extension of a temporary file. It is in the same directory as its target, because containerd
/// misses files that are moved in from elsewhere.
const TEMP_EXTENSION: &str = "maille-new";
/// The delay after a change, so that a tool that keeps reverting it cannot cause a busy loop.
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// This many changes within `CONFLICT_WINDOW` show that another program reverts them. A network
/// plugin that starts rewrites its configuration only a few times.
const CONFLICT_CHANGES: usize = 15;
const CONFLICT_WINDOW: Duration = Duration::from_secs(20);
/// The inotify buffer size in bytes. A batch of events causes one reconciliation.
const EVENT_BUFFER: usize = 4_096;

/// The result of one reconciliation, with a message for the log.
#[derive(Debug, PartialEq, Eq)]
enum InstallStatus {
    /// The node is in the desired state.
    Settled(String),
    /// A change was made, and must be checked again.
    Changed(String),
    /// Another component has to act first.
    Waiting(String),
}

/// Reconciles the node and logs its status. Without `once`, returns only on an error. A conflict
/// with another program is an error, so that the pod's status and `maille check` show it.
pub fn run(node: &Cni, log: impl Fn(&str)) -> Result<Outcome, InitError> {
    let (bin, conf) = (node.bin_dir.display(), node.conf_dir.display());
    let failed = |source| InitError::CniDirectories {
        directories: format!("{bin} and {conf}"),
        source,
    };
    // Watch before the first check, so that no change is missed.
    let changes = watch(node).map_err(failed)?;
    let mut last = None;
    let mut changed_at = Vec::new();
    loop {
        let status = if node.remove {
            uninstall(node)
        } else {
            install(node)
        };
        let status = status.map_err(failed)?;
        let (InstallStatus::Settled(text)
        | InstallStatus::Changed(text)
        | InstallStatus::Waiting(text)) = &status;
        if last.as_ref() != Some(&status) {
            log(text);
        }
        match status {
            InstallStatus::Settled(_) if node.once => return Ok(Outcome::default()),
            InstallStatus::Changed(_) => {
                changed_at.push(Instant::now());
                changed_at.retain(|time| time.elapsed() < CONFLICT_WINDOW);
                if changed_at.len() >= CONFLICT_CHANGES {
                    let directory = conf.to_string();
                    return Err(InitError::CniConflict { directory });
                }
                thread::sleep(CHANGE_INTERVAL);
            }
            _ => {
                let waited = retry_on_intr(|| read(&changes, &mut [0_u8; EVENT_BUFFER]));
                waited.map_err(|error| failed(error.into()))?;
            }
        }
        last = Some(status);
    }
}

fn watch(node: &Cni) -> io::Result<OwnedFd> {
    let changes = inotify::init(CreateFlags::CLOEXEC)?;
    for directory in [&node.bin_dir, &node.conf_dir] {
        // A link is created without being written.
        let written = WatchFlags::CREATE | WatchFlags::CLOSE_WRITE;
        let kinds = written | WatchFlags::MOVE | WatchFlags::DELETE;
        inotify::add_watch(&changes, directory, kinds)?;
    }
    Ok(changes)
}

/// Installs the binary before the configuration: a runtime that cannot find it starts no pods.
fn install(node: &Cni) -> io::Result<InstallStatus> {
    let networks = files(&node.conf_dir, |kind| {
        kind == LIST_EXTENSION || SINGLE_EXTENSIONS.contains(&kind)
    })?;
    let Some(network) = networks.first() else {
        let text = format!(
            "waiting for a CNI network configuration in {}",
            node.conf_dir.display()
        );
        return Ok(InstallStatus::Waiting(text));
    };
    let (name, text) = (network.display(), read_config(network)?);
    let is_list = network
        .extension()
        .is_some_and(|kind| kind == LIST_EXTENSION);
    let list = if is_list {
        Some(text.clone())
    } else {
        conflist::wrap_in_list(&text)
    };
    let lists = list.and_then(|list| {
        Some((
            conflist::first_plugin_type(&list)?,
            conflist::add_plugin(&list)?,
        ))
    });
    let Some((first, list)) = lists else {
        let text = format!("waiting for {name} to contain a valid CNI network configuration");
        return Ok(InstallStatus::Waiting(text));
    };
    let bin = &node.bin_dir;
    // A symlink's target may not be visible inside this container.
    if bin.join(&first).symlink_metadata().is_err() {
        let text = format!(
            "the first plugin in {name} is {first}, which is not in {}: set --bin-dir (chart value binDir) to the directory that contains it",
            bin.display()
        );
        return Ok(InstallStatus::Waiting(text));
    }
    let (program, binary) = (bin.join(PLUGIN), fs::read(env::current_exe()?)?);
    if fs::read(&program).ok().as_ref() != Some(&binary) {
        let permissions = Permissions::from_mode(0o755);
        write_temp(&program, &binary, permissions)?.persist(&program)?;
    }
    if is_list && list == text {
        let text = format!("{PLUGIN} is installed in {name}");
        return Ok(InstallStatus::Settled(text));
    }
    if replace(network, &text, &list)? && !is_list {
        fs::rename(network, network.with_added_extension(BACKUP_EXTENSION))?;
    }
    Ok(InstallStatus::Changed(format!("added {PLUGIN} to {name}")))
}

/// Removes the plugin from the configuration. Keeps the binary, which CRI-O needs in order to
/// delete the pods that were created with it.
fn uninstall(node: &Cni) -> io::Result<InstallStatus> {
    for backup in files(&node.conf_dir, |kind| kind == BACKUP_EXTENSION)? {
        let network = backup.with_extension("");
        let list = network.with_extension(LIST_EXTENSION);
        let is_replaced = list.exists();
        // The owner may have rewritten the original since, or deleted the list.
        if is_replaced && !network.exists() {
            // The original sorts before the list, so it takes effect immediately.
            fs::rename(&backup, &network)?;
        } else {
            fs::remove_file(&backup)?;
        }
        if is_replaced {
            fs::remove_file(list)?;
        }
    }
    for network in files(&node.conf_dir, |kind| kind == LIST_EXTENSION)? {
        let text = read_config(&network)?;
        if let Some(list) = conflist::remove_plugin(&text).filter(|list| *list != text) {
            replace(&network, &text, &list)?;
            let text = format!("removed {PLUGIN} from {}", network.display());
            return Ok(InstallStatus::Changed(text));
        }
    }
    let text = format!(
        "no network configuration in {} contains {PLUGIN}",
        node.conf_dir.display()
    );
    Ok(InstallStatus::Settled(text))
}

/// Lists the files with a matching extension, in the order in which runtimes consider them.
fn files(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let kind = path.extension().and_then(|kind| kind.to_str());
        if kind.is_some_and(&is_wanted) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Reads a network configuration. A file deleted since the listing reads as empty, and its deletion
/// triggers another check.
fn read_config(network: &Path) -> io::Result<String> {
    match fs::read_to_string(network) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read,
    }
}

/// Replaces a configuration with a list, unless it was modified concurrently. Returns whether it
/// was replaced.
fn replace(network: &Path, expected: &str, list: &str) -> io::Result<bool> {
    let path = network.with_extension(LIST_EXTENSION);
    let permissions = match fs::metadata(network) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        found => found?.permissions(),
    };
    let temp = write_temp(&path, list.as_bytes(), permissions)?;
    let is_unchanged = read_config(network)? == expected;
    if is_unchanged {
        temp.persist(&path)?;
    } else {
        temp.discard()?;
    }
    Ok(is_unchanged)
}

/// Writes and syncs a temporary file next to `path`. A lost configuration would break the network.
fn write_temp(path: &Path, content: &[u8], permissions: Permissions) -> io::Result<StagedFile> {
    // Private at first, because some configurations contain a token.
    let temp = StagedFile::write(path.with_added_extension(TEMP_EXTENSION), 0o600, content)?;
    temp.set_permissions(permissions)?;
    Ok(temp)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use tempfile::TempDir;

    use super::*;

    /// Returns the contents of all files in a directory.
    fn content(directory: &Path) -> BTreeMap<PathBuf, String> {
        let paths = files(directory, |_| true).unwrap().into_iter();
        paths
            .map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
            .collect()
    }

    /// Returns the arguments to install the plugin in these directories.
    fn cni(bin: &TempDir, conf: &TempDir) -> Cni {
        Cni {
            bin_dir: bin.path().to_owned(),
            conf_dir: conf.path().to_owned(),
            remove: false,
            once: true,
        }
    }

    /// Installs and removes the plugin among these files. `expected` is the file that should get
    /// it.
    fn check(networks: &[(&str, &str)], expected: &str) {
        let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for (name, text) in networks {
            fs::write(conf.path().join(name), text).unwrap();
        }
        fs::write(bin.path().join("ptp"), "").unwrap();
        let before = content(conf.path());
        let run = |remove| {
            let node = Cni {
                remove,
                ..cni(&bin, &conf)
            };
            super::run(&node, |_| ()).unwrap()
        };
        run(false);
        assert!(bin.path().join(PLUGIN).exists());
        let mut changed = content(conf.path());
        changed.retain(|_, text| text.contains(PLUGIN));
        let changed: Vec<&PathBuf> = changed.keys().collect();
        assert_eq!(changed, [&conf.path().join(expected)]);
        let networks = files(conf.path(), |kind| {
            kind == LIST_EXTENSION || SINGLE_EXTENSIONS.contains(&kind)
        })
        .unwrap();
        assert_eq!(
            networks[0],
            conf.path().join(expected),
            "the file is not the active configuration"
        );
        run(true);
        assert_eq!(content(conf.path()), before);
    }

    #[test]
    fn uninstall_keeps_later_changes_to_the_configuration() {
        let single =
            |name: &str| format!(r#"{{"cniVersion": "0.3.1", "name": "{name}", "type": "ptp"}}"#);
        let check = |change: fn(&Path, &str), expected: &[&str]| {
            let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let network = conf.path().join("00-b.conf");
            fs::write(&network, single("old")).unwrap();
            fs::write(bin.path().join("ptp"), "").unwrap();
            let mut node = cni(&bin, &conf);
            run(&node, |_| ()).unwrap();
            change(&network, &single("new"));
            node.remove = true;
            run(&node, |_| ()).unwrap();
            let left: Vec<String> = content(conf.path()).into_values().collect();
            let expected: Vec<String> = expected.iter().map(|name| single(name)).collect();
            assert_eq!(left, expected);
        };
        check(|_, _| (), &["old"]);
        check(|network, new| fs::write(network, new).unwrap(), &["new"]);
        let remove_list = |network: &Path, _: &str| {
            fs::remove_file(network.with_extension(LIST_EXTENSION)).unwrap();
        };
        check(remove_list, &[]);
    }

    #[test]
    fn a_leftover_temporary_file_does_not_leak_the_configuration() {
        let conf = tempfile::tempdir().unwrap();
        let network = conf.path().join("10-a.conflist");
        // A file left behind by a killed process.
        let left = network.with_added_extension(TEMP_EXTENSION);
        fs::write(&left, "").unwrap();
        let reader = fs::File::open(&left).unwrap();
        let temp = write_temp(&network, b"a token", Permissions::from_mode(0o640)).unwrap();
        temp.persist(&network).unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "");
        assert_eq!(fs::read_to_string(&network).unwrap(), "a token");
        let mode = fs::metadata(&network).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
    }

    #[test]
    fn a_symlinked_plugin_is_noticed() {
        let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let changes = watch(&cni(&bin, &conf)).unwrap();
        std::os::unix::fs::symlink("elsewhere", bin.path().join("ptp")).unwrap();
        assert_ne!(rustix::io::ioctl_fionread(&changes).unwrap(), 0);
    }

    #[test]
    fn a_configuration_deleted_after_listing_is_waited_for() {
        let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // A dangling symlink is listed, but cannot be opened.
        std::os::unix::fs::symlink("nowhere", conf.path().join("10-a.conflist")).unwrap();
        let node = cni(&bin, &conf);
        let status = install(&node).unwrap();
        assert!(matches!(status, InstallStatus::Waiting(_)), "{status:?}");
        let status = uninstall(&node).unwrap();
        assert!(matches!(status, InstallStatus::Settled(_)), "{status:?}");
        let is_replaced = replace(&conf.path().join("10-a.conflist"), "old", "new");
        assert!(!is_replaced.unwrap());
    }

    #[test]
    fn the_plugin_is_added_to_the_first_network_and_removed_again() {
        let list = r#"{"cniVersion": "1.0.0", "name": "a", "plugins": [{"type": "ptp"}]}"#;
        let single = r#"{"cniVersion": "0.3.1", "name": "b", "type": "ptp"}"#;
        check(
            &[("10-a.conflist", list), ("20-b.conf", single)],
            "10-a.conflist",
        );
        check(
            &[("00-b.conf", single), ("10-a.conflist", list)],
            "00-b.conflist",
        );
    }
}
