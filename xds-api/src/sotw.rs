//! State-of-the-world xDS: the server state machine in this variant.
//!
//! Create a stream with [`Server::of_the_world`]. [`Server::differences`] converts each request to
//! a delta request, and the rest is shared with delta streams. There is no client, because the
//! native proxy uses delta.

mod to_delta;

pub use crate::conversation::{Refusal, Request, Response, Server, Verdict, View};
