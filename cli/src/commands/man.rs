//! `maille man`: writes the man pages, for packaging.

use std::path::Path;

use clap::CommandFactory;
use cli_core::failure::{Failure, Outcome};

use crate::args::Arguments;

pub(super) fn run(directory: &Path) -> Outcome {
    clap_mangen::generate_to(Arguments::command(), directory).map_err(|error| {
        let message = format!("cannot write the man pages to {}", directory.display());
        Failure::failed(message).caused_by(error)
    })
}
