//! The commands that show traffic: `stat`, `edges`, `routes`, `authz`, `tap` and `top`.

mod authz;
mod browser;
mod controllers;
mod counts;
mod egress;
mod envoy;
mod fixture;
pub(crate) mod live;
mod load;
mod routes;
mod tap;
pub(crate) mod user;
mod visibility;
