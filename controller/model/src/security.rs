//! Keys and certificates, and the records and authentication that rest on them.

pub mod acme;
pub(crate) mod host_record;
pub(crate) mod issuance;
pub mod reseal;
pub(crate) mod revocation;
pub(crate) mod root_request;
pub mod token;
pub(crate) mod trust;
pub mod trust_domain;
