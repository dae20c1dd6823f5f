//! HTTP/1 connections. [`crate::h1_syntax`] has the syntax, and this module the IO.
//!
//! A connection has no task of its own. The future that handles a request reads and writes it.

mod client;
mod connection;
mod disconnect;
mod incoming;
mod outgoing;
mod response;
mod server;

pub(super) use client::send;
pub(super) use connection::Connection;
pub(crate) use connection::ReadError;
pub(super) use incoming::Incoming;
pub use response::reject_connection;
pub use server::serve_http1;
