//! Keys and certificates, and the records and authentication that rest on them.

pub(crate) mod pki;
pub(crate) mod tls;
pub(crate) mod audit;
pub(crate) mod peer_ca;
