//! Utilities that Maille's binaries share. They are part of no protocol.

pub mod text;
pub mod runtime;
pub mod allow_list;
pub mod backoff;
pub mod duration;
pub mod histogram;
pub mod hooks;
pub mod log_filter;
pub mod pod_templates;
pub mod quantity;
pub mod re2;
pub mod retry_after;
pub mod yaml;
