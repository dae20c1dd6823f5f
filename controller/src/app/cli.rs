//! The command line: its arguments, its subcommands and its exit codes.

pub(super) mod arguments;
pub(super) mod commands;
pub(super) mod failure;
pub(super) mod inject;
pub(super) mod inspect;
pub(super) mod recover;
pub(super) mod restore;
