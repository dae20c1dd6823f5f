//! `kubectl maille`: kubectl runs the program `kubectl-maille` for it, and asks `kubectl_complete-maille` how a word goes on. Both are links to this one.

use clap::{Arg, Command, CommandFactory};

use crate::args::Arguments;

/// The name under which kubectl starts its plugin.
pub const PLUGIN: &str = "kubectl-maille";
/// The name under which kubectl asks for completions.
pub const COMPLETION: &str = "kubectl_complete-maille";

/// What kubectl is to do beside offering these words: nothing, files included.
const NO_FILES: &str = ":4";
/// The shell offers files.
const FILES: &str = ":0";

/// The answer to kubectl for a line whose last word is to go on: a word a line, and a number that says what else to do.
pub fn completions(words: &[String]) -> String {
    let mut root = Arguments::command();
    root.build();
    let (last, before) = words
        .split_last()
        .map_or(("", words), |(last, before)| (last.as_str(), before));
    let mut command = &root;
    let mut waiting: Option<&Arg> = None;
    for word in before {
        let value = waiting.take().is_some();
        if value {
            continue;
        }
        if word.starts_with('-') {
            waiting = option(command, word)
                .filter(|option| option.get_action().takes_values() && !word.contains('='));
        } else if let Some(sub) = command.find_subcommand(word) {
            command = sub;
        }
    }
    let mut offered = match waiting {
        Some(option) => values(option),
        None if last.starts_with('-') => options(command),
        None => subcommands(command),
    };
    offered.retain(|(word, _)| word.starts_with(last));
    let end = if offered.is_empty() { FILES } else { NO_FILES };
    let lines = offered
        .iter()
        .map(|(word, help)| format!("{word}\t{help}\n"));
    lines.collect::<String>() + end + "\n"
}

/// The option that a word such as `--output`, `--output=json` or `-o` names.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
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
    let shown = command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set());
    let named = shown.filter_map(|argument| {
        Some((
            format!("--{}", argument.get_long()?),
            line(argument.get_help()),
        ))
    });
    named.collect()
}

fn subcommands(command: &Command) -> Vec<(String, String)> {
    let shown = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let subs = shown.map(|sub| (sub.get_name().to_owned(), line(sub.get_about())));
    subs.chain(command.get_positionals().flat_map(values))
        .collect()
}

fn values(argument: &Arg) -> Vec<(String, String)> {
    let all = argument.get_possible_values();
    all.iter()
        .map(|value| (value.get_name().to_owned(), line(value.get_help())))
        .collect()
}

/// The first sentence: a completion has one line.
fn line(help: Option<&clap::builder::StyledStr>) -> String {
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
    fn kubectl_is_told_how_a_word_goes_on() {
        let check = |line: &str, expected: &[&str], end: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let answer = completions(&words);
            let mut lines: Vec<&str> = answer.lines().collect();
            assert_eq!(lines.pop(), Some(end), "{line}");
            let offered = lines.iter().filter_map(|line| line.split('\t').next());
            assert_eq!(offered.collect::<Vec<_>>(), expected, "{line}");
        };
        check("in", &["install", "install-cni", "inject"], NO_FILES);
        check("members tr", &["transfer"], NO_FILES);
        check("-o js", &["json", "jsonpath="], NO_FILES);
        check("get --output ya", &["yaml"], NO_FILES);
        check("check --pr", &["--pre", "--proxy"], NO_FILES);
        check("completions po", &["powershell"], NO_FILES);
        check("inject we", &[], FILES);
    }
}
