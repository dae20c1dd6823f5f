//! The groups of commands in `maille --help`. clap lists all subcommands under one heading.

use clap::Command;

/// Each heading, with its commands in the order of the help.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Setup commands",
        &[
            "dev",
            "install",
            "install-cni",
            "install-node",
            "inject",
            "uninject",
            "migrate",
            "upgrade",
            "uninstall",
        ],
    ),
    (
        "Configuration commands",
        &[
            "apply", "diff", "get", "describe", "explain", "delete", "rollout",
        ],
    ),
    (
        "Traffic commands",
        &[
            "stat",
            "top",
            "tap",
            "edges",
            "routes",
            "authz",
            "dashboard",
        ],
    ),
    (
        "Troubleshooting commands",
        &["check", "why", "proxies", "proxy", "bug-report"],
    ),
    (
        "Administration commands",
        &[
            "status",
            "members",
            "snapshot",
            "token",
            "maintenance",
            "ca",
            "peering",
        ],
    ),
    (
        "Other commands",
        &["envoy", "grpc", "completions", "version"],
    ),
];
/// The help's width on a wide terminal.
pub(super) const MAX_WIDTH: usize = 120;

/// Returns the definition with a grouped help. It hides the commands from clap's own list, so
/// completions and man pages must use the original definition.
pub fn with_grouped_help(root: Command) -> Command {
    let mut sections = String::new();
    for (index, (heading, names)) in GROUPS.into_iter().enumerate() {
        let is_last = index + 1 == GROUPS.len();
        let mut group = group(&root, heading, names).disable_help_subcommand(!is_last);
        sections += &format!("{}\n", group.render_help().ansi());
    }

    let program = root.get_bin_name().unwrap_or(root.get_name());
    let literal = root.get_styles().get_literal();
    // Without a visible command, clap would omit `<COMMAND>`.
    let usage = format!("{literal}{program}{literal:#} [OPTIONS] <COMMAND>");
    let head = "{about-with-newline}\n{usage-heading} {usage}\n";
    let template = format!("{head}\n{sections}{{all-args}}{{after-help}}");
    root.mut_subcommands(|command| command.hide(true))
        .override_usage(usage)
        .help_template(template)
}

/// Builds a command whose help is only the list of one group, so that clap aligns and wraps it.
fn group(root: &Command, heading: &'static str, names: &[&'static str]) -> Command {
    let mut group = Command::new(heading)
        .subcommand_help_heading(heading)
        .help_template("{all-args}")
        .disable_help_flag(true)
        .max_term_width(MAX_WIDTH);
    for &name in names {
        let about = root.find_subcommand(name).and_then(Command::get_about);
        group = group.subcommand(Command::new(name).about(about.cloned().unwrap_or_default()));
    }
    group
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Arguments;

    #[test]
    fn every_command_is_in_one_group() {
        let root = Arguments::command();
        let visible = root.get_subcommands().filter(|sub| !sub.is_hide_set());
        let mut commands = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands, "list each command once in GROUPS");
    }

    #[test]
    fn the_help_lists_commands_only_in_their_groups() {
        let plugin = Arguments::command().bin_name("kubectl maille");
        let help = with_grouped_help(plugin).render_long_help().to_string();
        for text in [
            "Usage: kubectl maille [OPTIONS] <COMMAND>\n\nSetup commands:\n  dev ",
            "\n\nTroubleshooting commands:\n  check ",
            "\n\nOptions:\n",
        ] {
            assert!(help.contains(text), "no {text:?} in:\n{help}");
        }
        for name in ["check", "help"] {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{help}");
        }
    }
}
