//! A Debian system under QEMU, with systemd and cgroup v2. Its only network is the bridge `node0`
//! of the calling thread's network namespace.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::binaries::peer;
use crate::process::{self, Process};
use crate::wait;

/// The guest's address.
pub const GUEST_ADDRESS: &str = "10.99.0.12";
/// Where the guest mounts the files that it was booted with.
pub const SHARED: &str = "/mnt";
/// The limit of a boot or a command. Without KVM, everything takes ten times as long.
const TIMEOUT: Duration = Duration::from_secs(600);
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";
const KERNEL_ARGUMENTS: &str = "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off quiet";

/// A running guest. Dropping it discards all changes of its disk.
#[derive(Debug)]
pub struct Guest {
    qemu: Process,
    key: PathBuf,
}

impl Guest {
    /// Boots the guest with a copy of the directory `files`, and keeps its state in `directory`.
    /// Fails if it does not respond.
    pub async fn boot(directory: &Path, files: &Path) -> anyhow::Result<Guest> {
        let shared = directory.join("shared.img");
        let (shared, files) = (shared.display(), files.display());
        let script = format!(
            "mkfs.ext4 -q -d '{files}' '{shared}' 4G
            ip tuntap add guest mode tap; ip link set guest up master node0"
        );
        let output = process::run(Path::new("sh"), &["-ec", &script], TIMEOUT).await?;
        ensure!(output.code == Some(0), "{}", output.stderr);

        let file = |name: &str| peer("guest", &format!("guest/{name}"));
        let [disk, kernel, initrd] = ["disk", "kernel", "initrd"].map(file);
        // With two emulated processors, QEMU 7.2 can run stale code while the kernel patches
        // itself, and the kernel panics.
        let options = format!(
            "-accel tcg -cpu Westmere -smp 1 -m 3072 -nodefaults -display none -serial stdio -snapshot
            -kernel {} -initrd {} -device virtio-rng-pci
            -drive file={},format=raw,if=virtio -drive file={shared},format=raw,if=virtio
            -netdev tap,id=net,ifname=guest,script=no,downscript=no
            -device virtio-net-pci,netdev=net,mac=02:00:00:00:00:02,romfile=",
            kernel.display(),
            initrd.display(),
            disk.display(),
        );
        let options = options
            .split_whitespace()
            .chain(["-append", KERNEL_ARGUMENTS]);
        let (qemu, options) = (Path::new("qemu-system-x86_64"), Vec::from_iter(options));
        let guest = Guest {
            qemu: Process::start("guest", directory, qemu, &options)?,
            key: file("key"),
        };
        guest.await_boot("").await?;
        guest.run(&format!("mount -o ro /dev/vdb {SHARED}")).await?;
        Ok(guest)
    }

    /// Runs a shell script as root, and returns its output. Fails if one of its commands does.
    pub async fn run(&self, script: &str) -> anyhow::Result<String> {
        let options = format!(
            "-F none -i {} -o BatchMode=yes -o LogLevel=error -o ConnectTimeout=20 -o ServerAliveInterval=10
            -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null root@{GUEST_ADDRESS}",
            self.key.display()
        );
        let script = format!("set -e\n{script}");
        let arguments = Vec::from_iter(options.split_whitespace().chain([script.as_str()]));
        let output = process::run(Path::new("ssh"), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(0), "{script}: {output:?}");
        Ok(output.stdout)
    }

    /// Reboots the guest cleanly. Fails if it does not come back.
    pub async fn reboot(&self) -> anyhow::Result<()> {
        let before = self.run(BOOT_ID).await?;
        self.run("systemd-run --on-active=1 systemctl reboot")
            .await?;
        self.await_boot(&before).await
    }

    async fn await_boot(&self, previous: &str) -> anyhow::Result<()> {
        let booted = wait::until_slow("the guest has booted", TIMEOUT, async || {
            ensure!(self.run(BOOT_ID).await? != previous, "it is still running");
            Ok(())
        });
        booted.await.with_context(|| self.qemu.tail())
    }
}
