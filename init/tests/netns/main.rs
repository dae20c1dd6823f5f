//! Real rules in real network namespaces: what a connection meets, and what is left afterwards.

#![allow(clippy::unwrap_used)]

mod backend;
mod cni;
mod helper;
mod inbound;
mod nftables;
mod outbound;
mod rules;
mod selection;
mod source;
mod fixture;
