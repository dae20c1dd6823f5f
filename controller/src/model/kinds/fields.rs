//! The field types and the validation that all kinds share.

pub(crate) mod duration;
pub(super) mod format;
pub(crate) mod key_url;
pub(crate) mod metadata;
pub(super) mod transforms;
pub(crate) mod validator;
