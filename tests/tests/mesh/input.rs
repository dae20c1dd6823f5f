//! Users' files, valid and invalid.

pub(crate) mod input_files;
pub(crate) mod input_limits;
pub(crate) mod invalid_input;
