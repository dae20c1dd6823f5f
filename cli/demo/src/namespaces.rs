//! Network namespaces, one per demo host. A bridge in a separate namespace joins them, so that the
//! machine's own network is untouched.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::run_directory::ProcessId;

/// The prefix of all namespace names.
const PREFIX: &str = "maille";
/// Where `ip netns` keeps namespaces by name.
const NETNS_DIR: &str = "/run/netns";
/// Where `ip netns exec` finds files that override those in /etc.
const NETNS_ETC_DIR: &str = "/etc/netns";
/// Starts the comment in a namespace's resolv.conf that names its owner process.
const OWNER_PREFIX: &str = "# maille dev ";
/// The name of the bridge, which is in the hub namespace.
const BRIDGE: &str = "br0";
/// The namespace of the bridge, the controllers, and clients outside the mesh.
pub(crate) const HUB: &str = "hub";

/// A demo host, identified by the last byte of its IPv4 and IPv6 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Host(pub(crate) u8);

impl Host {
    /// The bridge itself.
    pub(crate) const BRIDGE: Host = Host(1);

    /// Returns 10.47.0.x, which is not visible outside the namespaces.
    pub(crate) fn v4(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 47, 0, self.0)
    }

    /// Returns fd47::x.
    pub(crate) fn v6(self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd47, 0, 0, 0, 0, 0, 0, u16::from(self.0))
    }
}

/// The namespaces of one run.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    run: String,
}

impl Namespaces {
    pub(crate) fn new(run: &str) -> Namespaces {
        Namespaces {
            run: run.to_string(),
        }
    }

    /// Returns the full name of a host's namespace.
    pub(crate) fn name(&self, host: &str) -> String {
        format!("{PREFIX}-{}-{host}", self.run)
    }

    /// Creates the hub: the bridge, with an address for each of `hosts` (the controllers).
    pub(crate) async fn create_hub(&self, hosts: &[Host]) -> Outcome {
        self.add(HUB).await?;
        let mut script =
            format!("link set lo up\nlink add {BRIDGE} type bridge\nlink set {BRIDGE} up\n");
        for host in [Host::BRIDGE].iter().chain(hosts) {
            script.push_str(&addresses(*host, BRIDGE));
        }
        self.batch(HUB, &script).await
    }

    /// Creates a host's namespace and connects it to the hub.
    pub(crate) async fn create_host(&self, name: &str, host: Host) -> Outcome {
        self.add(name).await?;
        let peer = self.name(name);
        self.batch(HUB, &format!("link add v{} type veth peer name eth0 netns {peer}\nlink set v{} master {BRIDGE} up\n", host.0, host.0)).await?;
        let gateway = Host::BRIDGE;
        let script = format!(
            "link set lo up\n{}link set eth0 up\nroute add default via {}\nroute add ::/0 via {}\n",
            addresses(host, "eth0"),
            gateway.v4(),
            gateway.v6()
        );
        self.batch(name, &script).await
    }

    /// Builds a command that runs `program` in a host's namespace.
    pub(crate) fn enter(&self, host: &str, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.name(host)])
            .arg(program);
        command
    }

    async fn add(&self, host: &str) -> Outcome {
        let name = self.name(host);
        // Write the file first: it records the owner in case this process is killed in between.
        let owner = ProcessId::current()
            .map(ProcessId::encode)
            .unwrap_or_default();
        let text = format!(
            "{OWNER_PREFIX}{owner}\nnameserver {}\noptions timeout:2 attempts:2\n",
            Host::BRIDGE.v4()
        );
        let dir = Path::new(NETNS_ETC_DIR).join(&name);
        let result = std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::write(dir.join("resolv.conf"), text));
        result.context(format!("cannot write {}", dir.display()))?;
        ip(&["netns", "add", &name]).await
    }

    async fn batch(&self, host: &str, script: &str) -> Outcome {
        let name = self.name(host);
        let mut command = Command::new("ip");
        command
            .args(["-n", &name, "-batch", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| spawn_failure(&error))?;
        if let Some(mut input) = child.stdin.take() {
            // If `ip` exits early, its exit status reports the reason.
            let _ignored = input.write_all(script.as_bytes()).await;
        }
        let output = child
            .wait_with_output()
            .await
            .context("cannot wait for `ip`")?;
        check_status(&format!("cannot set up network namespace {name}"), &output)
    }

    /// Returns the PIDs of all processes in the namespaces.
    pub(crate) async fn processes(&self) -> Vec<u32> {
        let mut pids = Vec::new();
        for name in self.existing() {
            if let Ok(output) = Command::new("ip")
                .args(["netns", "pids", &name])
                .output()
                .await
            {
                pids.extend(
                    String::from_utf8_lossy(&output.stdout)
                        .lines()
                        .filter_map(|line| line.trim().parse::<u32>().ok()),
                );
            }
        }
        pids
    }

    /// Deletes all namespaces, which also removes their interfaces, routes and rules.
    pub(crate) async fn remove(&self) -> Outcome {
        let mut result = Ok(());
        for name in self.existing() {
            if Path::new(NETNS_DIR).join(&name).exists() {
                result = result.and(ip(&["netns", "delete", &name]).await);
            }
            let dir = Path::new(NETNS_ETC_DIR).join(&name);
            let removed = std::fs::remove_dir_all(&dir)
                .or_else(|error| if dir.exists() { Err(error) } else { Ok(()) });
            result = result.and(removed.context(format!("cannot remove {}", dir.display())));
        }
        // The directory is empty if only this run used it, so remove it too.
        if std::fs::read_dir(NETNS_ETC_DIR).is_ok_and(|mut rest| rest.next().is_none()) {
            let _ignored = std::fs::remove_dir(NETNS_ETC_DIR);
        }
        result
    }

    fn existing(&self) -> Vec<String> {
        let prefix = self.name("");
        let mut names = [NETNS_DIR, NETNS_ETC_DIR]
            .iter()
            .flat_map(|dir| list(Path::new(dir)))
            .filter(|name| name.starts_with(&prefix))
            .collect::<Vec<_>>();
        names.sort();
        names.dedup();
        names
    }

    /// Returns the runs that still have namespaces, but whose owner has exited.
    pub(crate) fn abandoned() -> Vec<Namespaces> {
        let mut runs = list(Path::new(NETNS_ETC_DIR))
            .into_iter()
            .filter(|name| !has_owner(name))
            .filter_map(|name| parse_run_id(&name))
            .collect::<Vec<_>>();
        runs.sort();
        runs.dedup();
        runs.into_iter().map(|run| Namespaces { run }).collect()
    }
}

fn addresses(host: Host, interface: &str) -> String {
    // Without `nodad`, an IPv6 address is unusable for its first seconds.
    format!(
        "addr add {}/24 dev {interface}\naddr add {}/64 dev {interface} nodad\n",
        host.v4(),
        host.v6()
    )
}

fn list(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// Extracts `<run>` from `maille-<run>-<host>`.
fn parse_run_id(name: &str) -> Option<String> {
    let (run, host) = name
        .strip_prefix(PREFIX)?
        .strip_prefix('-')?
        .split_once('-')?;
    let is_valid =
        run.len() == 4 && run.bytes().all(|byte| byte.is_ascii_hexdigit()) && !host.is_empty();
    is_valid.then(|| run.to_string())
}

fn has_owner(name: &str) -> bool {
    let Ok(text) = std::fs::read_to_string(Path::new(NETNS_ETC_DIR).join(name).join("resolv.conf"))
    else {
        return false;
    };
    // Without the owner comment, the namespace belongs to another program and must stay.
    let Some(owner) = text
        .lines()
        .next()
        .and_then(|line| line.strip_prefix(OWNER_PREFIX))
    else {
        return true;
    };
    ProcessId::parse(owner).is_some_and(ProcessId::is_alive)
}

async fn ip(arguments: &[&str]) -> Outcome {
    let output = Command::new("ip")
        .args(arguments)
        .output()
        .await
        .map_err(|error| spawn_failure(&error))?;
    check_status(&format!("`ip {}` failed", arguments.join(" ")), &output)
}

fn check_status(context: &str, output: &Output) -> Outcome {
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_string();
    Err(Failure::failed(format!("{context}: {stderr}")))
}

fn spawn_failure(error: &std::io::Error) -> Failure {
    Failure::new(Exit::NotFound, format!("cannot run `ip`: {error}"))
        .hint("install iproute2, or pass --no-netns")
}

/// Returns the packages that network namespaces need and that are not installed.
pub(crate) fn missing_packages() -> Vec<&'static str> {
    let is_installed = |program: &str| {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let dirs = std::env::split_paths(&path)
            .chain(["/usr/sbin", "/sbin"].map(PathBuf::from))
            .collect::<Vec<_>>();
        dirs.iter().any(|dir| dir.join(program).is_file())
    };
    packages_lacking(is_installed)
}

fn packages_lacking(is_installed: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let packages: [(&str, &[&str]); 2] = [
        ("iproute2", &["ip"]),
        ("iptables", &["iptables-restore", "ip6tables-restore"]),
    ];
    let missing = packages
        .into_iter()
        .filter(|(_, programs)| !programs.iter().all(|program| is_installed(program)));
    missing.map(|(package, _)| package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_package_is_listed_once() {
        assert_eq!(packages_lacking(|_| false), ["iproute2", "iptables"]);
        assert_eq!(
            packages_lacking(|program| program != "ip6tables-restore"),
            ["iptables"]
        );
        assert!(packages_lacking(|_| true).is_empty());
    }

    #[test]
    fn run_id_is_parsed_only_from_demo_namespace_names() {
        let check = |name: &str, run: Option<&str>| {
            assert_eq!(parse_run_id(name).as_deref(), run, "{name}")
        };
        check("maille-0a1f-web", Some("0a1f"));
        check("maille-0a1f-api-v1", Some("0a1f"));
        check("maille-0a1f-", None);
        check("maille-zzzz-web", None);
        check("other-0a1f-web", None);
        check("maille-web", None);
    }
}
