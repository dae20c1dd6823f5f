//! kubectl plugin support. `kubectl maille` runs `kubectl-maille`, and gets shell completions from
//! `kubectl_complete-maille`. Both are links to this binary.

use clap::{Arg, Command, CommandFactory};

use crate::args::Arguments;

/// The name under which kubectl starts its plugin.
pub const PLUGIN_NAME: &str = "kubectl-maille";
/// The name under which kubectl requests completions.
pub const COMPLETION_NAME: &str = "kubectl_complete-maille";

/// The completion directive that disables file completion.
const NO_FILE_COMPLETION: &str = ":4";
/// The default completion directive, with which the shell offers files.
const FILE_COMPLETION: &str = ":0";

/// Completes the last of `words` for kubectl: one candidate per line, then a directive.
pub fn completions(words: &[String]) -> String {
    let mut root = Arguments::command();
    root.build();
    let (last, before) = words
        .split_last()
        .map_or(("", words), |(last, before)| (last.as_str(), before));
    let mut command = &root;
    let mut pending_option: Option<&Arg> = None;
    for word in before {
        let value = pending_option.take().is_some();
        if value {
            continue;
        }
        if word.starts_with('-') {
            pending_option = find_option(command, word)
                .filter(|option| option.get_action().takes_values() && !word.contains('='));
        } else if let Some(sub) = command.find_subcommand(word) {
            command = sub;
        }
    }
    let mut candidates = match pending_option {
        Some(option) => values(option),
        None if last.starts_with('-') => options(command),
        None => subcommands(command),
    };
    candidates.retain(|(word, _)| word.starts_with(last));
    let directive = if candidates.is_empty() {
        FILE_COMPLETION
    } else {
        NO_FILE_COMPLETION
    };
    let lines = candidates
        .iter()
        .map(|(word, help)| format!("{word}\t{help}\n"));
    lines.collect::<String>() + directive + "\n"
}

/// Finds the option that a word such as `--output`, `--output=json` or `-o` names.
fn find_option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.split('=').next().unwrap_or_default();
    command.get_arguments().find(|argument| {
        let long = argument
            .get_long()
            .is_some_and(|long| name.strip_prefix("--") == Some(long));
        let short = argument
            .get_short()
            .is_some_and(|short| name == format!("-{short}"));
        long || short
    })
}

fn options(command: &Command) -> Vec<(String, String)> {
    let visible = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set());
    let named = visible.filter_map(|argument| {
        Some((
            format!("--{}", argument.get_long()?),
            summary(argument.get_help()),
        ))
    });
    named.collect()
}

fn subcommands(command: &Command) -> Vec<(String, String)> {
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let subs = visible.map(|sub| (sub.get_name().to_owned(), summary(sub.get_about())));
    subs.chain(command.get_positionals().flat_map(values))
        .collect()
}

fn values(argument: &Arg) -> Vec<(String, String)> {
    let possible = argument.get_possible_values();
    possible
        .iter()
        .map(|value| (value.get_name().to_owned(), summary(value.get_help())))
        .collect()
}

/// Returns the first sentence of a help text, because a completion has only one line.
fn summary(help: Option<&clap::builder::StyledStr>) -> String {
    let help = help.map(ToString::to_string).unwrap_or_default();
    let first = help.lines().next().unwrap_or_default();
    first
        .split(". ")
        .next()
        .unwrap_or_default()
        .trim_end_matches('.')
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_subcommands_options_and_values() {
        let check = |line: &str, expected: &[&str], directive: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let output = completions(&words);
            let mut lines: Vec<&str> = output.lines().collect();
            assert_eq!(lines.pop(), Some(directive), "{line}");
            let candidates = lines.iter().filter_map(|line| line.split('\t').next());
            assert_eq!(candidates.collect::<Vec<_>>(), expected, "{line}");
        };
        check(
            "in",
            &["install", "install-cni", "install-node", "inject"],
            NO_FILE_COMPLETION,
        );
        check("members tr", &["transfer"], NO_FILE_COMPLETION);
        check("-o js", &["json", "jsonpath="], NO_FILE_COMPLETION);
        check("get --output ya", &["yaml"], NO_FILE_COMPLETION);
        check("check --pr", &["--pre", "--proxy"], NO_FILE_COMPLETION);
        check("completions po", &["powershell"], NO_FILE_COMPLETION);
        check("inject we", &[], FILE_COMPLETION);
    }
}
