//! Process-level helpers that Maille's binaries share.

pub mod address_guard;
pub mod atomic_file;
pub mod crypto;
pub mod dial;
pub mod exposition;
pub mod http1;
pub mod http_proxy;
pub mod memory;
pub mod nss;
pub mod path;
pub mod pem;
pub mod resolv_conf;
pub mod server_trust;
pub mod stderr;
