//! Tests of `maille check`. Each breaks something and expects the right check to report it.

mod breakages;
mod clock;
mod controllers;
mod coverage;
mod credentials;
mod enforcement;
mod host_rules;
mod scale;
mod workloads;
