//! The part of the xDS client that only a gateway proxy runs.
//!
//! `state` decides when the Gateway and each shard are published, and `keys` holds the private
//! keys. Both are pure. `fetch` requests the keys, `backup` copies them for the next process, and
//! `stream` defers the ACKs of one xDS stream.

mod keys;
mod backup;
mod state;
mod fetch;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use backup::KeyBackup;
pub(super) use keys::load_key;
pub(super) use state::GatewayState;
pub(super) use stream::{GatewayEvent, GatewayStream};
