//! The field types and the validation that all kinds share.

pub mod duration;
pub(super) mod format;
pub mod key_url;
pub mod metadata;
pub mod retry_methods;
pub mod selection;
pub(super) mod transforms;
pub mod validator;
