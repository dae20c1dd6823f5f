//! Parsing of the whole command line, with the rules that clap cannot express.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches};
use cli_core::printer::{Format, eprint};
use xds_api::duration;

use super::operate::SnapshotAction;
use super::{Arguments, Command, foreign_commands};

/// Parses the words of a command line, the first of which is the program.
///
/// # Errors
/// The line is invalid, or asks for the help or the version.
pub fn parse(
    definition: &clap::Command,
    words: impl IntoIterator<Item = OsString>,
) -> Result<Arguments, clap::Error> {
    let mut parser = definition.clone();
    let matches = parser.try_get_matches_from_mut(attach_wait_timeout(words));
    let matches = matches.map_err(foreign_commands::add_hint)?;
    let mut arguments = Arguments::from_arg_matches(&matches)?;
    let ignores_namespace =
        arguments.global.namespace.is_some() && !takes_namespace(definition, &matches);
    if let Err(message) = validate(&arguments, ignores_namespace) {
        return Err(parser.error(ErrorKind::ArgumentConflict, message));
    }
    if ignores_namespace {
        eprint("warning: --namespace has no effect on this command");
    }
    // clap does not see this conflict if -n precedes the command. As in kubectl, -A wins.
    if let Command::Proxies(proxies) = &mut arguments.command
        && proxies.all_namespaces
    {
        proxies.namespace = None;
    }
    Ok(arguments)
}

/// Rewrites `--wait 30s` as `--wait=30s`.
///
/// The timeout is optional, so clap would otherwise also consume `svc` in `delete --wait svc api`.
fn attach_wait_timeout(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let is_timeout = |word: &OsString| {
        // A bare number is attached too, to get the error that it needs a unit.
        let text = word.to_str().unwrap_or_default();
        duration::parse(text).is_ok() || text.parse::<u32>().is_ok()
    };
    let mut words = words.into_iter().peekable();
    let mut line = Vec::new();
    while let Some(mut word) = words.next_if(|word| word != "--") {
        if word == "--wait"
            && let Some(timeout) = words.next_if(is_timeout)
        {
            word.push("=");
            word.push(timeout);
        }
        line.push(word);
    }
    line.extend(words);
    line
}

/// Returns whether the selected command defines `--namespace` itself. Other commands only inherit
/// the global flag, which lets it appear anywhere on the line.
fn takes_namespace(parent: &clap::Command, matches: &ArgMatches) -> bool {
    let Some((name, matches)) = matches.subcommand() else {
        return false;
    };
    parent.find_subcommand(name).is_some_and(|command| {
        let mut arguments = command.get_arguments();
        arguments.any(|argument| argument.get_id() == "namespace")
            || takes_namespace(command, matches)
    })
}

fn validate(arguments: &Arguments, ignores_namespace: bool) -> Result<(), String> {
    let command = &arguments.command;
    match arguments.global.output {
        Format::Name if !prints_names(command) => {
            return Err("`-o name` works only with get, apply and delete".to_owned());
        }
        Format::JsonPath(_) if !prints_json(command) => {
            return Err("this command does not support `-o jsonpath`".to_owned());
        }
        _ => {}
    }
    match command {
        // A warning is not enough: the output would target another installation.
        Command::Upgrade(_) | Command::Uninstall(_) if ignores_namespace => {
            Err("use --control-plane-namespace instead of --namespace".to_owned())
        }
        Command::Get(get) => get.selection.targets().map(drop),
        Command::Describe(_) if arguments.global.output != Format::Table => {
            Err("describe has only one format; use `maille get` with --output".to_owned())
        }
        Command::Describe(describe) => describe.selection.targets().map(drop),
        Command::Delete(delete) => {
            let selection = &delete.selection;
            let lacks_name = selection.targets()?.iter().any(|it| it.name.is_empty());
            if lacks_name && selection.selector.is_empty() {
                return Err("specify the NAME of the object to delete, or --selector".to_owned());
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn prints_names(command: &Command) -> bool {
    matches!(
        command,
        Command::Get(_) | Command::Apply(_) | Command::Delete(_)
    )
}

/// Returns false for the commands that print manifests, scripts or another program's output.
fn prints_json(command: &Command) -> bool {
    match command {
        Command::Install(_)
        | Command::InstallCni(_)
        | Command::InstallNode(_)
        | Command::Uninstall(_)
        | Command::Inject(_)
        | Command::Uninject(_)
        | Command::Envoy(_)
        | Command::Grpc(_)
        | Command::Dashboard(_)
        | Command::Completions(_) => false,
        Command::Upgrade(upgrade) => upgrade.action.is_some(),
        Command::Snapshot(snapshot) => matches!(snapshot.action, SnapshotAction::Save { .. }),
        _ => true,
    }
}

#[cfg(test)]
mod tests;
