//! The commands and flags of the four binaries.

use maille_tests::binaries::Binaries;
use maille_tests::help::Help;

use super::{Lines, check};

#[test]
fn no_command_or_flag_is_gone() -> anyhow::Result<()> {
    let binaries = Binaries::get();
    let mut lines = Lines::new();
    for binary in binaries.all() {
        for help in Help::tree(&binary)? {
            for option in help.options() {
                let names = names(&option);
                lines.extend(names.map(|name| format!("{} {name}", help.command)));
            }
            lines.insert(help.command);
        }
    }
    check("commands", &lines)
}

/// Returns the short and long flag of an option's help entry, and its environment variable.
fn names(option: &str) -> impl Iterator<Item = String> {
    let words = option.split_whitespace();
    let flags = words.clone().take_while(|word| word.starts_with('-'));
    let flags = flags.filter_map(|flag| flag.split([',', '[', '=']).next());
    let variable = words.skip_while(|word| *word != "[env:").nth(1);
    let variable = variable.map(|word| format!("${}", word.trim_end_matches([']', '='])));
    flags.map(str::to_owned).chain(variable)
}
