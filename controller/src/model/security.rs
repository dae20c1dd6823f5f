//! Keys and certificates, and the records and authentication that rest on them.

pub(crate) mod acme;
pub(crate) mod issuance;
pub(crate) mod revocation;
pub(crate) mod root_request;
pub(crate) mod token;
pub(crate) mod trust;
pub(crate) mod trust_domain;
