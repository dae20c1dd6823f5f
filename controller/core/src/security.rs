//! Keys and certificates, and the records and authentication that rest on them.

pub mod pki;
pub mod tls;
pub mod audit;
pub mod peer_ca;
