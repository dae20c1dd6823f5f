//! The commands that show traffic: `stat`, `edges`, `routes`, `authz`, `tap` and `top`.

mod authz;
mod browser;
mod controllers;
mod counts;
pub(crate) mod dashboard;
mod egress;
mod envoy;
mod fixture;
pub(crate) mod live;
mod load;
mod names;
mod open_requests;
mod reasons;
mod routes;
mod tap;
pub(crate) mod user;
mod visibility;
mod why;
