//! The packages on a machine with its own systemd, set up as in `docs/guides/install-hosts.md`.
//! Connections wait while the sidecar restarts, and the redirection survives a firewall reload.

mod backups;
mod gateway;

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _};
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use maille_tests::wait;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{build, is_installed, output_of, run, skip};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between connections, which leaves CPU time for the sidecar.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
/// The sidecar's default address for redirected connections.
const OUTBOUND: &str = "127.0.0.1:4740";

/// Runs a machine until stdin closes, which also happens if the test is killed, and then removes
/// it. `$1` is the cgroup, `$2` the machine's `/mnt` and `$3` the boot script.
///
/// The shell's first child is PID 1 of the new namespace. Once it exits, nothing else can start
/// there.
const SUPERVISE: &str = r#"
trap '' HUP INT TERM
{
    echo 0 > "$1/cgroup.procs" &&
        exec setpriv --pdeathsig KILL unshare --mount --cgroup --net --ipc --uts sh -euc "$3" boot "$2"
} &
exec >&-
read -r _
kill -KILL $!
wait $! 2>&-
exec find "$1" -depth -type d -delete
"#;

/// Mounts an overlay on the host's files, prints systemd's PID on the host, and executes systemd.
///
/// Kernel parameters are shared with the host, so they are read-only. No system service is started.
const BOOT: &str = r#"
read -r pid _ < /proc/self/stat
mount -t tmpfs tmpfs /run
cd /run
mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root
cd root
mount --bind "$1" mnt
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
ln -s pts/ptmx dev/ptmx
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
rm -rf etc/systemd/system/* lib/systemd/system/*.wants lib/systemd/system-generators
# What images of containers forbid: to start services, and to install documentation.
rm -rf usr/sbin/policy-rc.d etc/dpkg/dpkg.cfg.d/*
mkdir etc/systemd/system/service.d
printf '[Service]\nStandardOutput=append:/mnt/%%N.log\nStandardError=inherit\n' > etc/systemd/system/service.d/log.conf
pivot_root . .
umount -l .
echo "$pid"
container=maille exec /lib/systemd/systemd --system --unit=basic.target --log-target=null
"#;

const CONTROLLER: &str = r#"
echo '127.0.0.1 c1' >> /etc/hosts
dpkg --install /mnt/*.deb
test "$(systemctl is-active maille-controller maille-proxy | uniq)" = inactive
runuser -u maille -- maille-controller init --secrets /var/lib/maille/secrets --admin-dir /var/lib/maille/admin \
    --trust-domain mesh.example.com --endpoint c1:4702
sed 's/, "c2:4701", "c3:4701"//; s/bootstrapExpect: 3/bootstrapExpect: 1/' \
    /usr/share/doc/maille-controller/examples/controller.yaml > /etc/maille/controller.yaml
systemctl start maille-controller
"#;

/// Fails until the controllers have committed a root CA.
const TOKEN: &str = "
maille --socket /run/maille/admin.sock status
umask 077
maille --socket /run/maille/admin.sock token create --namespace shop --service-account web > /etc/maille/proxy.token
";

const SIDECAR: &str = "
chown maille-proxy: /etc/maille/proxy.token
cp /usr/share/doc/maille-proxy/examples/proxy.yaml /etc/maille/proxy.yaml
systemctl start maille-proxy || { tail /mnt/*.log >&2; systemctl status maille-proxy >&2; exit 1; }
maille-proxy await
";

/// Sets up the redirection before `resolv.conf` exists, as at boot, and a firewall that flushes all
/// rules when it loads, as Debian's does.
const FIREWALL: &str = r#"
dpkg --install /mnt/maille-proxy_*.deb
printf '#!/bin/sh\niptables -t nat -F\niptables -t nat -X\n' > /usr/bin/firewall
chmod +x /usr/bin/firewall
printf '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/usr/bin/firewall\nExecReload=/usr/bin/firewall\n' \
    > /etc/systemd/system/nftables.service
systemctl daemon-reload
systemctl start nftables
touch /etc/maille/proxy.yaml
echo 'MAILLE_INIT_OPTIONS="--dns servers"' > /etc/maille/init.conf
rm -f /etc/resolv.conf
systemctl start maille-init
echo 'nameserver 192.0.2.53' > /etc/resolv.conf
"#;

/// Stops the units as a shutdown does, which would also end the machine.
const STOP_AT_SHUTDOWN: &str = r#"
printf '#!/bin/sh\n[ $1 = is-system-running ] && echo stopping || exec /bin/systemctl "$@"\n' > /usr/local/bin/systemctl
chmod +x /usr/local/bin/systemctl
/bin/systemctl stop maille-proxy maille-init
rm /usr/local/bin/systemctl
"#;

/// A machine with an overlay of the host's files and an isolated network. It is removed on drop.
struct Machine {
    supervisor: Child,
    /// The PID of its systemd on the host.
    pid: String,
}

impl Machine {
    /// Boots a machine with `directory` as its `/mnt`. Returns `None` if the host cannot do that.
    fn boot(directory: &Path) -> Option<Machine> {
        // On a hybrid system, cgroup v2 is mounted in a subdirectory.
        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let root = roots
            .into_iter()
            .find(|root| root.join("cgroup.procs").exists())?;
        let name = directory.file_name()?.to_str()?;
        let group = root.join(format!("maille-packages-{name}"));
        fs::create_dir(&group).ok()?;
        let mut supervisor = Command::new("unshare")
            .args(["--pid", "sh", "-c", SUPERVISE, "hold"])
            .arg(&group)
            .arg(directory)
            .arg(BOOT)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut pid = String::new();
        let stdout = supervisor.stdout.take().unwrap();
        BufReader::new(stdout).read_line(&mut pid).unwrap();
        let pid = pid.trim().to_owned();
        let machine = Machine { supervisor, pid };
        (!machine.pid.is_empty()).then_some(machine)
    }

    /// Returns a command that runs a shell script in the machine.
    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid, "--all", "sh", "-euc", script]);
        command
    }

    fn run(&self, script: &str) -> String {
        run(&mut self.command(script))
    }

    /// Waits until a script succeeds.
    async fn until(&self, condition: &str, script: &str) {
        let succeeds = async || {
            let output = output_of(&mut self.command(script));
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            wait::ensure(output.status.success(), stderr)
        };
        wait::until_slow(condition, TIMEOUT, succeeds)
            .await
            .unwrap();
    }

    /// Connects to the sidecar repeatedly until the sender is dropped or a connection fails. The
    /// thread returns the longest wait.
    fn spawn_connect_loop(&self) -> (Sender<()>, JoinHandle<io::Result<Duration>>) {
        let network = File::open(format!("/proc/{}/ns/net", self.pid)).unwrap();
        let (stop, stopped) = channel::<()>();
        let task = thread::spawn(move || -> io::Result<Duration> {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            let mut longest = Duration::ZERO;
            while stopped.recv_timeout(CONNECT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let start = Instant::now();
                match connect_once() {
                    Err(error) if error.kind() != ErrorKind::ConnectionReset => return Err(error),
                    _ => longest = longest.max(start.elapsed()),
                }
            }
            Ok(longest)
        });
        (stop, task)
    }
}

/// Connects without redirection, so the sidecar resets the connection on accept, possibly before
/// `connect` returns.
fn connect_once() -> io::Result<usize> {
    let mut stream = TcpStream::connect(OUTBOUND)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.read(&mut [0])
}

impl Drop for Machine {
    fn drop(&mut self) {
        if thread::panicking()
            && let Ok(logs) = self.command("tail --lines=30 /mnt/*.log").output()
        {
            eprintln!("{}", String::from_utf8_lossy(&logs.stdout));
        }
        // `wait` closes the child's stdin first.
        if let Err(error) = self.supervisor.wait() {
            eprintln!("cannot wait for the machine's supervisor: {error}");
        }
    }
}

/// Boots a machine and builds the packages in `directory`. The error is the reason to skip the
/// test.
async fn boot_with_packages(directory: &Path) -> Result<Machine, &'static str> {
    if !is_installed("dpkg") || !Path::new("/lib/systemd/systemd").exists() {
        return Err("there is no dpkg or no systemd");
    }
    if !rustix::process::geteuid().is_root() {
        return Err("a machine is made by root alone");
    }
    let machine = Machine::boot(directory);
    let machine = machine.ok_or("there can be no control group, namespaces or overlay")?;
    build(directory);
    let booted = "systemctl is-active basic.target";
    machine.until("systemd has booted", booted).await;
    Ok(machine)
}

#[tokio::test]
async fn the_redirection_is_restored_after_a_firewall_flush() {
    if !is_installed("iptables") {
        return skip("there is no iptables");
    }
    let directory = tempfile::tempdir().unwrap();
    let machine = match boot_with_packages(directory.path()).await {
        Ok(machine) => machine,
        Err(reason) => return skip(reason),
    };
    machine.run(FIREWALL);
    let check_rules = "maille-init --check --mode host --proxy-uid 2740 --dns servers";
    machine
        .until("the redirection is set up", check_rules)
        .await;
    for event in [
        "systemctl reload nftables",
        "systemctl restart nftables",
        "systemctl stop nftables; systemctl start nftables",
        "firewall",
        // An upgrade to a version with other rules.
        "iptables -t nat -F MAILLE_OUTBOUND; dpkg --install /mnt/maille-proxy_*.deb",
    ] {
        machine.run(event);
        machine.until(event, check_rules).await;
    }
}

#[tokio::test]
async fn only_removing_the_package_opens_the_listed_ports() {
    if !is_installed("iptables") {
        return skip("there is no iptables");
    }
    let directory = tempfile::tempdir().unwrap();
    let machine = match boot_with_packages(directory.path()).await {
        Ok(machine) => machine,
        Err(reason) => return skip(reason),
    };
    machine.run(CONTROLLER);
    machine.until("the controller issues a token", TOKEN).await;
    machine.run(SIDECAR);
    machine.run("systemctl enable --now maille-init");
    let is_protected = "systemctl is-active maille-controller maille-proxy maille-init maille-init-watch > /run/units
         test $(uniq /run/units) = active
         iptables-save | grep 8080.*TPROXY";
    // The sidecar keeps no capability.
    let pid = "$(systemctl show --property MainPID --value maille-proxy)";
    machine.run(&format!(
        "! grep 'CapPrm:.*[1-9]' /proc/{pid}/task/*/status"
    ));
    let removals =
        || machine.run("grep -c 'stopped; inbound rules stay' /mnt/maille-init.log || true");
    for event in [
        "systemctl restart maille-proxy",
        "systemctl reload maille-proxy",
        "systemctl restart maille-init",
        "dpkg --install /mnt/maille-proxy_*.deb",
    ] {
        machine.run(event);
        machine.until(event, is_protected).await;
        assert_eq!(removals(), "0\n", "{event}");
    }
    machine.run(STOP_AT_SHUTDOWN);
    assert_eq!(removals(), "0\n", "a shutdown");
    machine.run("dpkg --remove maille-proxy maille-controller; dpkg --install /mnt/*.deb");
    machine.until("the units run again", is_protected).await;

    let add_port =
        "echo '  - {port: 9090}' >> /etc/maille/proxy.yaml; systemctl restart maille-proxy";
    machine.run(add_port);
    let has_port = "iptables-save | grep 9090.*TPROXY";
    machine.until("the new port is redirected", has_port).await;
    let is_stored = "grep 9090 /var/lib/maille-init/ports";
    machine.until("the port is stored", is_stored).await;
    // A typo keeps the sidecar from starting, and a reboot loses the watcher's options.
    machine.run(
        "sed -i s/ports:/port:/ /etc/maille/proxy.yaml; systemctl stop maille-init-watch
         rm /run/maille-init/*; systemctl restart maille-init
         sed -i 's/^  port:/  ports:/' /etc/maille/proxy.yaml",
    );
    machine.run(has_port);
    let is_closed = format!("{has_port}; ! iptables-save | grep MAILLE_OUTBOUND");
    for event in [
        "systemctl stop maille-proxy maille-init",
        "dpkg --install /mnt/maille-proxy_*.deb",
        "iptables -t mangle -F",
    ] {
        machine.run(event);
        machine.until(event, &is_closed).await;
    }
    machine.run("dpkg --remove maille-proxy; ! iptables-save | grep MAILLE");
}

#[tokio::test]
async fn connections_wait_while_systemd_restarts_the_sidecar() {
    let directory = tempfile::tempdir().unwrap();
    let machine = match boot_with_packages(directory.path()).await {
        Ok(machine) => machine,
        Err(reason) => return skip(reason),
    };
    machine.run(CONTROLLER);
    machine.until("the controller issues a token", TOKEN).await;
    machine.run(SIDECAR);

    let pid = "systemctl show --property MainPID --value maille-proxy";
    let mut longest = Duration::ZERO;
    for restart in [
        "systemctl restart maille-proxy",
        // An upgrade.
        "dpkg --install /mnt/maille-proxy_*.deb",
        // The main process is now one that a reload has started.
        "systemctl restart maille-proxy",
        "systemctl reload maille-proxy",
        "systemctl kill --signal=KILL maille-proxy",
    ] {
        let before = machine.run(pid).trim().to_owned();
        let (stop, task) = machine.spawn_connect_loop();
        machine.run(restart);
        // The sidecar may be ready shortly before systemd is notified.
        let is_back = format!(
            "pid=$({pid}); test $pid != 0; test $pid != {before}; maille-proxy await; systemctl is-active maille-proxy"
        );
        machine.until(restart, &is_back).await;
        drop(stop);
        let result = task.join().unwrap();
        longest = result.unwrap_or_else(|error| panic!("{restart}: {error}"));
    }
    // systemd waits a second after a kill before it restarts the sidecar.
    assert!(longest > Duration::from_millis(500), "{longest:?}");

    machine.run("systemctl stop maille-proxy");
    let (_stop, task) = machine.spawn_connect_loop();
    let error = task.join().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}
