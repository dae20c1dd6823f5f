//! Process-level helpers that Maille's binaries share.

pub mod address_guard;
pub mod dial;
pub mod exposition;
pub mod memory;
pub mod no_proxy;
pub mod nss;
pub mod path;
pub mod pem;
pub mod server_trust;
pub mod stderr;
