//! Confines a proxy that the node daemon starts, as a container runtime would confine a sidecar.
//!
//! The daemon starts this process in a new PID namespace. It enters the pod's network namespace and
//! its cgroups, changes its root to a directory with only the proxy's own files, gives up all
//! privileges, and becomes the proxy. A process with a changed root cannot create user namespaces.

mod seccomp;

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::mount::{self, MountFlags, MountPropagationFlags};
use rustix::process::{Gid, Uid};
use rustix::thread::{self, LinkNameSpaceType, UnshareFlags};

use crate::error::InitError;

const DEVICES: [&str; 3] = ["dev/null", "dev/random", "dev/urandom"];

/// `maille-init sandbox`
#[derive(Debug, Clone, clap::Args)]
pub struct SandboxArgs {
    /// The network namespace.
    #[arg(long)]
    netns: PathBuf,
    /// The directories of the cgroups to join.
    #[arg(long)]
    cgroup: Vec<PathBuf>,
    /// The new root, with the empty directories `bin`, `dev` and `proc`.
    #[arg(long)]
    root: PathBuf,
    /// The directory that appears as `/bin`.
    #[arg(long)]
    bin: PathBuf,
    /// The user and the group.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..i64::from(u32::MAX)))]
    uid: u32,
    /// The program, below the new root.
    program: PathBuf,
    /// Its arguments.
    #[arg(last = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process, which must have only one thread. Returns only if that fails.
pub fn run(args: &SandboxArgs) -> InitError {
    let Err(error) = confine_and_execute(args);
    error
}

fn confine_and_execute(args: &SandboxArgs) -> Result<Infallible, InitError> {
    let failed = |action: &str| InitError::io(format!("cannot {action} for the proxy"));
    for cgroup in &args.cgroup {
        fs::write(cgroup.join("cgroup.procs"), "0").map_err(failed("join the cgroup"))?;
    }
    enter_network(&args.netns).map_err(failed("enter the pod's network namespace"))?;
    change_root(&args.root, &args.bin).map_err(failed("change the root directory"))?;
    drop_privileges(args.uid).map_err(failed("change the user"))?;
    let filtered = seccomp::install().map_err(io::Error::other);
    filtered.map_err(failed("install the seccomp filter"))?;
    let error = Command::new(&args.program).args(&args.arguments).exec();
    Err(failed("execute the program")(error))
}

fn enter_network(path: &Path) -> io::Result<()> {
    let kind = Some(LinkNameSpaceType::Network);
    Ok(thread::move_into_link_name_space(
        File::open(path)?.as_fd(),
        kind,
    )?)
}

#[allow(unsafe_code, reason = "rustix has no safe wrapper for `unshare`")]
fn change_root(root: &Path, bin: &Path) -> io::Result<()> {
    // SAFETY: only unsharing the descriptor table is unsafe, which these flags do not.
    unsafe { thread::unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWIPC) }?;
    mount::mount_change(
        "/",
        MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
    )?;
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    mount::mount_bind(bin, root.join("bin"))?;
    mount::mount_remount(root.join("bin"), flags | MountFlags::BIND, "")?;
    mount::mount(
        "proc",
        root.join("proc"),
        "proc",
        flags | MountFlags::NOEXEC,
        None,
    )?;
    for device in DEVICES {
        File::options()
            .create(true)
            .append(true)
            .open(root.join(device))?;
        mount::mount_bind(Path::new("/").join(device), root.join(device))?;
    }
    rustix::process::chroot(root)?;
    std::env::set_current_dir("/")
}

/// Changing all three user IDs also clears the capabilities.
fn drop_privileges(id: u32) -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(id), Gid::from_raw(id));
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(gid, gid, gid)?;
    thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(thread::set_no_new_privs(true)?)
}
