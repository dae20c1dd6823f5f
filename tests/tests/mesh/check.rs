//! `maille check` tells the truth: each test breaks something and sees the right check report it.

mod clock;
mod controllers;
mod coverage;
mod credentials;
mod scale;
mod workloads;
