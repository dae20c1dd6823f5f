//! The commands that show traffic: `stat`, `edges`, `routes`, `authz`, `tap` and `top`.

mod authz;
mod browser;
mod controllers;
mod counts;
mod egress;
mod envoy;
mod fixture;
mod live;
mod load;
mod routes;
mod tap;
mod user;
mod visibility;
