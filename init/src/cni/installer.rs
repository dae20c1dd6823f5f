//! Brings the plugin to a node, or takes it away, and watches that it stays so: whoever writes the network's configuration anew does so without it.

use std::{
    env,
    fs::{self, File, Permissions},
    io::{self, Write},
    os::{
        fd::OwnedFd,
        unix::fs::{OpenOptionsExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use rustix::{
    fs::inotify::{self, CreateFlags, WatchFlags},
    io::{read, retry_on_intr},
};

use super::conflist::{self, PLUGIN};
use crate::{apply::Outcome, args::Cni, error::Failure};

/// What runtimes take for a network's configuration: a list of plugins, or one plugin alone.
const LIST: &str = "conflist";
const ALONE: [&str; 2] = ["conf", "json"];
/// Behind the name of a lone plugin's configuration while a list stands in its place.
const ASIDE: &str = "maille";
/// Behind the name of a file that is not whole yet. It lies beside the other: containerd overlooks what is moved in from elsewhere.
const UNFINISHED: &str = "maille-new";
/// Between two changes of ours. Somebody who always undoes them must not keep the node busy.
const PAUSE: Duration = Duration::from_millis(200);
/// Bytes. Many events at once are read as one.
const EVENTS: usize = 4_096;

/// How a node is, for a person.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// As it shall be.
    Settled(String),
    /// Something was changed just now, and is looked at again.
    Changed(String),
    /// Others have to do something first.
    Waiting(String),
}

/// Has the node be as these arguments say, and tells how it is. Without `once` only an error ends it.
pub fn run(node: &Cni, tell: impl Fn(&str)) -> Result<Outcome, Failure> {
    let (bin, conf) = (node.bin_dir.display(), node.conf_dir.display());
    let failed = |source| Failure::Io {
        what: format!("cannot manage {PLUGIN} in {bin} and {conf}"),
        source,
    };
    // Before the first look, so that nothing is missed.
    let changes = watch(node).map_err(failed)?;
    let mut last = None;
    loop {
        let standing = match node.remove {
            false => join(node),
            true => leave(node),
        };
        let standing = standing.map_err(failed)?;
        let (Standing::Settled(text) | Standing::Changed(text) | Standing::Waiting(text)) =
            &standing;
        if last.as_ref() != Some(&standing) {
            tell(text);
        }
        match standing {
            Standing::Settled(_) if node.once => return Ok(Outcome::default()),
            Standing::Changed(_) => thread::sleep(PAUSE),
            _ => {
                let waited = retry_on_intr(|| read(&changes, &mut [0_u8; EVENTS]));
                waited.map_err(|error| failed(error.into()))?;
            }
        }
        last = Some(standing);
    }
}

fn watch(node: &Cni) -> io::Result<OwnedFd> {
    let changes = inotify::init(CreateFlags::CLOEXEC)?;
    for directory in [&node.bin_dir, &node.conf_dir] {
        // A link is made and never written.
        let written = WatchFlags::CREATE | WatchFlags::CLOSE_WRITE;
        let kinds = written | WatchFlags::MOVE | WatchFlags::DELETE;
        inotify::add_watch(&changes, directory, kinds)?;
    }
    Ok(changes)
}

/// The program first: a runtime that does not find it starts no pod at all.
fn join(node: &Cni) -> io::Result<Standing> {
    let networks = files(&node.conf_dir, |kind| kind == LIST || ALONE.contains(&kind))?;
    let Some(network) = networks.first() else {
        let text = format!(
            "waiting for a CNI network configuration in {}",
            node.conf_dir.display()
        );
        return Ok(Standing::Waiting(text));
    };
    let (name, text) = (network.display(), text_of(network)?);
    let is_list = network.extension().is_some_and(|kind| kind == LIST);
    let list = match is_list {
        true => Some(text.clone()),
        false => conflist::of_one(&text),
    };
    let lists = list.and_then(|list| Some((conflist::first(&list)?, conflist::with(&list)?)));
    let Some((first, list)) = lists else {
        let text = format!("waiting for {name} to contain a valid CNI network configuration");
        return Ok(Standing::Waiting(text));
    };
    let bin = &node.bin_dir;
    // Where a link leads cannot be seen from within a container.
    if bin.join(&first).symlink_metadata().is_err() {
        let text = format!(
            "the first plugin in {name} is {first}, which is not in {}: set --bin-dir (chart value binDir) to the directory that contains it",
            bin.display()
        );
        return Ok(Standing::Waiting(text));
    }
    let (program, own) = (bin.join(PLUGIN), fs::read(env::current_exe()?)?);
    if fs::read(&program).ok().as_ref() != Some(&own) {
        let permissions = Permissions::from_mode(0o755);
        fs::rename(unfinished(&program, &own, permissions)?, &program)?;
    }
    if is_list && list == text {
        let text = format!("{PLUGIN} is installed in {name}");
        return Ok(Standing::Settled(text));
    }
    if replace(network, &text, &list)? && !is_list {
        fs::rename(network, network.with_added_extension(ASIDE))?;
    }
    Ok(Standing::Changed(format!("added {PLUGIN} to {name}")))
}

/// The program stays: CRI-O calls it at the end of every pod that was made with it, and ends none without.
fn leave(node: &Cni) -> io::Result<Standing> {
    for aside in files(&node.conf_dir, |kind| kind == ASIDE)? {
        let network = aside.with_extension("");
        let list = network.with_extension(LIST);
        let is_replaced = list.exists();
        // Its owner may have written it anew since, or taken it away with the list.
        match is_replaced && !network.exists() {
            // By its name it comes before the list, and counts from here on.
            true => fs::rename(&aside, &network)?,
            false => fs::remove_file(&aside)?,
        }
        if is_replaced {
            fs::remove_file(list)?;
        }
    }
    for network in files(&node.conf_dir, |kind| kind == LIST)? {
        let text = text_of(&network)?;
        if let Some(list) = conflist::without(&text).filter(|list| *list != text) {
            replace(&network, &text, &list)?;
            let text = format!("removed {PLUGIN} from {}", network.display());
            return Ok(Standing::Changed(text));
        }
    }
    let text = format!(
        "no network configuration in {} contains {PLUGIN}",
        node.conf_dir.display()
    );
    Ok(Standing::Settled(text))
}

/// The files of a directory with such an extension, in the order in which runtimes take them.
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

/// What a network's configuration says. Nothing, where somebody has taken it away since it was found: that is a change, and is waited for.
fn text_of(network: &Path) -> io::Result<String> {
    match fs::read_to_string(network) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read,
    }
}

/// Puts a list in a network's place, unless that is not what it was any more: then somebody else was faster. Answers whether it did.
fn replace(network: &Path, known: &str, list: &str) -> io::Result<bool> {
    let path = network.with_extension(LIST);
    let permissions = match fs::metadata(network) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        found => found?.permissions(),
    };
    let unfinished = unfinished(&path, list.as_bytes(), permissions)?;
    let is_known = text_of(network)? == known;
    match is_known {
        true => fs::rename(unfinished, path)?,
        false => fs::remove_file(unfinished)?,
    }
    Ok(is_known)
}

/// Writes what is to stand at a path beside it, and to the disk: a network without configuration would be no network.
fn unfinished(path: &Path, content: &[u8], permissions: Permissions) -> io::Result<PathBuf> {
    let unfinished = path.with_added_extension(UNFINISHED);
    let mut file = private(&unfinished)?;
    file.write_all(content)?;
    file.set_permissions(permissions)?;
    file.sync_all()?;
    Ok(unfinished)
}

/// Makes a file anew that only its owner may read until it has its permissions: some networks have a token in their configuration.
fn private(path: &Path) -> io::Result<File> {
    // One that was left may be open to others, or be open at others'.
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error);
    }
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use tempfile::TempDir;

    use super::*;

    /// All files of a directory, and what is in them.
    fn content(directory: &Path) -> BTreeMap<PathBuf, String> {
        let all = files(directory, |_| true).unwrap().into_iter();
        all.map(|path| (path.clone(), fs::read_to_string(path).unwrap()))
            .collect()
    }

    /// What brings the plugin to a node with these directories.
    fn cni(bin: &TempDir, conf: &TempDir) -> Cni {
        Cni {
            bin_dir: bin.path().to_owned(),
            conf_dir: conf.path().to_owned(),
            remove: false,
            once: true,
        }
    }

    /// Brings the plugin to a node with these files, and takes it away again. `expected`: the network that has it.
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
        let networks = files(conf.path(), |kind| kind == LIST || ALONE.contains(&kind)).unwrap();
        assert_eq!(networks[0], conf.path().join(expected), "it does not count");
        run(true);
        assert_eq!(content(conf.path()), before);
    }

    #[test]
    fn a_network_that_its_owner_has_changed_meanwhile_is_not_set_back() {
        let lone =
            |name: &str| format!(r#"{{"cniVersion": "0.3.1", "name": "{name}", "type": "ptp"}}"#);
        let check = |change: fn(&Path, &str), expected: &[&str]| {
            let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let network = conf.path().join("00-b.conf");
            fs::write(&network, lone("old")).unwrap();
            fs::write(bin.path().join("ptp"), "").unwrap();
            let mut node = cni(&bin, &conf);
            run(&node, |_| ()).unwrap();
            change(&network, &lone("new"));
            node.remove = true;
            run(&node, |_| ()).unwrap();
            let left: Vec<String> = content(conf.path()).into_values().collect();
            let expected: Vec<String> = expected.iter().map(|name| lone(name)).collect();
            assert_eq!(left, expected);
        };
        check(|_, _| (), &["old"]);
        check(|network, new| fs::write(network, new).unwrap(), &["new"]);
        let take_away = |network: &Path, _: &str| {
            fs::remove_file(network.with_extension(LIST)).unwrap();
        };
        check(take_away, &[]);
    }

    #[test]
    fn nobody_reads_along_while_a_configuration_is_written() {
        let conf = tempfile::tempdir().unwrap();
        let network = conf.path().join("10-a.conflist");
        // As a process that was killed leaves it behind.
        let left = network.with_added_extension(UNFINISHED);
        fs::write(&left, "").unwrap();
        let reader = File::open(&left).unwrap();
        let whole = unfinished(&network, b"a token", Permissions::from_mode(0o640)).unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "");
        assert_eq!(fs::read_to_string(&whole).unwrap(), "a token");
        let mode = fs::metadata(&whole).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o640);
    }

    #[test]
    fn a_plugin_that_comes_as_a_link_is_noticed() {
        let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let changes = watch(&cni(&bin, &conf)).unwrap();
        std::os::unix::fs::symlink("elsewhere", bin.path().join("ptp")).unwrap();
        assert_ne!(rustix::io::ioctl_fionread(&changes).unwrap(), 0);
    }

    #[test]
    fn a_network_that_is_gone_again_is_waited_for() {
        let (bin, conf) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // It is listed, and cannot be found.
        std::os::unix::fs::symlink("nowhere", conf.path().join("10-a.conflist")).unwrap();
        let node = cni(&bin, &conf);
        let standing = join(&node).unwrap();
        assert!(matches!(standing, Standing::Waiting(_)), "{standing:?}");
        let standing = leave(&node).unwrap();
        assert!(matches!(standing, Standing::Settled(_)), "{standing:?}");
        let is_replaced = replace(&conf.path().join("10-a.conflist"), "old", "new");
        assert!(!is_replaced.unwrap());
    }

    #[test]
    fn the_first_network_has_the_plugin_until_it_is_taken_away() {
        let list = r#"{"cniVersion": "1.0.0", "name": "a", "plugins": [{"type": "ptp"}]}"#;
        let alone = r#"{"cniVersion": "0.3.1", "name": "b", "type": "ptp"}"#;
        check(
            &[("10-a.conflist", list), ("20-b.conf", alone)],
            "10-a.conflist",
        );
        check(
            &[("00-b.conf", alone), ("10-a.conflist", list)],
            "00-b.conflist",
        );
    }
}
