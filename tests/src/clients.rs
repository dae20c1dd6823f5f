//! The clients of applications and of the admin API.

pub mod client;
pub mod load;
pub mod admin;
