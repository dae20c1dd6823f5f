//! `--background`: runs the successor as a daemon, and waits until it has taken over.
//!
//! The command starts itself twice, so that the successor becomes a child of the service manager.
//! systemd kills a main process that is not its child, instead of waiting for its drain.

use std::env;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Command;

/// The environment variable that tells the second and the third process their roles.
const STAGE: &str = "MAILLE_BACKGROUND_STAGE";
const INTERMEDIATE: &str = "intermediate";
const DAEMON: &str = "daemon";

/// The role of this process.
#[derive(Debug)]
pub enum Detached {
    /// It must run the proxy.
    Daemon(StartupReport),
    /// It must exit. A daemon that has failed has printed its own error.
    Parent {
        /// The exit status.
        is_success: bool,
    },
}

/// The daemon's connection to the waiting command, which fails if this is dropped.
#[derive(Debug)]
pub struct StartupReport(File);

impl StartupReport {
    /// Lets the waiting command succeed.
    pub fn succeed(mut self) {
        // The command may have been interrupted.
        self.0.write_all(&[0]).ok();
    }
}

/// Starts the daemon with this process's arguments, unless this process is the daemon.
pub fn detach() -> io::Result<Detached> {
    let command = |stage: &str| {
        let mut command = Command::new(env::current_exe()?);
        command.args(env::args_os().skip(1)).env(STAGE, stage);
        io::Result::Ok(command)
    };
    match env::var(STAGE).as_deref() {
        Ok(DAEMON) => {
            rustix::process::setsid()?;
            let mut first = File::from(io::stdin().as_fd().try_clone_to_owned()?);
            // This arrives once the intermediate process has exited.
            first.read_exact(&mut [0])?;
            Ok(Detached::Daemon(StartupReport(first)))
        }
        Ok(INTERMEDIATE) => {
            command(DAEMON)?.spawn()?;
            Ok(Detached::Parent { is_success: true })
        }
        _ => {
            let (mut daemon, stdin) = UnixStream::pair()?;
            command(INTERMEDIATE)?
                .stdin(OwnedFd::from(stdin))
                .status()?;
            let report = daemon.write_all(&[0]);
            let is_success = report.and_then(|()| daemon.read_exact(&mut [0])).is_ok();
            Ok(Detached::Parent { is_success })
        }
    }
}
