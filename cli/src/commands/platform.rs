//! The commands that need Linux, because they run Maille's other binaries.

use cli_core::failure::{Failure, Outcome};

use crate::args::Command;
use crate::args::operate::SnapshotAction;

const ON_THE_HOST: &str = "run it on the host that has the configuration file";
const IN_A_POD: &str = "run it on Linux, or in a controller's pod (see docs/guides/install-cli.md)";

/// Fails if a command cannot run on `os`, a value of [`std::env::consts::OS`].
pub(super) fn check_command(command: &Command, os: &str) -> Outcome {
    let (subject, hint) = match command {
        Command::Dev(_) | Command::DevJanitor(_) => (
            "`maille dev`",
            "run it in a Linux virtual machine, or follow docs/tutorials/kubernetes.md",
        ),
        Command::Envoy(_) => ("`maille envoy`", ON_THE_HOST),
        Command::Grpc(_) => ("`maille grpc`", ON_THE_HOST),
        Command::Inject(args) if args.manual => ("`maille inject --manual`", IN_A_POD),
        Command::Snapshot(args) => match args.action {
            SnapshotAction::Inspect { .. } => (
                "`maille snapshot inspect`",
                "copy the snapshot to a Linux machine, and run it there",
            ),
            SnapshotAction::Restore { .. } => ("`maille snapshot restore`", ON_THE_HOST),
            SnapshotAction::Save { .. } | SnapshotAction::Backup { .. } => return Ok(()),
        },
        _ => return Ok(()),
    };
    require_linux(subject, hint, os)
}

/// Fails if `maille uninject` cannot remove a sidecar's containers on `os`.
pub(super) fn check_sidecar_removal(os: &str) -> Outcome {
    require_linux("removing a sidecar's containers", IN_A_POD, os)
}

fn require_linux(subject: &str, hint: &str, os: &str) -> Outcome {
    if os == "linux" {
        return Ok(());
    }
    Err(Failure::failed(format!("{subject} needs Linux")).hint(hint))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;
    use crate::args::Arguments;

    #[test]
    fn only_commands_that_run_other_binaries_need_linux() {
        let check = |lines: &str, is_portable: bool| {
            for line in lines.split(", ") {
                let words = ["maille"].into_iter().chain(line.split(' '));
                let command = Arguments::try_parse_from(words).unwrap().command;
                assert!(check_command(&command, "linux").is_ok(), "{line}");
                assert_eq!(
                    check_command(&command, "macos").is_ok(),
                    is_portable,
                    "{line}"
                );
            }
        };
        check(
            "install, check --pre, inject a, uninject a, snapshot save a",
            true,
        );
        check(
            "dev, envoy run --config a, grpc bootstrap --config a",
            false,
        );
        check(
            "inject --manual a, snapshot inspect a, snapshot restore a -c b",
            false,
        );
    }
}
