//! The xDS server protocol as a pure state machine, for both delta and state of the world.
//!
//! A shared core tracks, per resource type, the client's subscriptions, the resources it holds and
//! the response in flight. The variants differ in how a request lists names (`sotw` converts lists
//! to deltas), in what a response must contain, and in how a missing resource is reported. There is
//! no clock and no I/O. Test names carry the numbers of Maille's own list of xDS rules.

mod response;
mod variant;
mod subscription;
mod request;
mod server;
mod resource_status;
mod type_states;
mod view;

pub(crate) use request::is_plain;
pub use request::{Refusal, Request, Verdict};
pub use resource_status::{Stand, Standing};
pub use server::{Response, Server};
pub(crate) use subscription::WILDCARD;
pub use type_states::Progress;
pub use variant::Form;
pub use view::View;
