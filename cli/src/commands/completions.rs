//! `maille completions`: the shell's completion script.

use clap::CommandFactory;
use cli_core::failure::Outcome;
use cli_core::printer::print_data;

use crate::args::Arguments;
use crate::args::operate::Completions;

pub(super) fn run(args: &Completions) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Arguments::command(), "maille", &mut script);
    print_data(&String::from_utf8_lossy(&script))
}
