//! Process-level helpers that Maille's binaries share.

pub mod no_proxy;
pub mod nss;
pub mod pem;
pub mod stderr;
