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
mod stream;
mod resource_status;
mod type_states;
mod view;

pub(crate) use request::is_plain;
pub use request::{AckResult, Request, RequestError};
pub use resource_status::{ResourceState, ResourceStatus};
pub use stream::{Response, Server};
pub(crate) use subscription::WILDCARD;
pub use type_states::Progress;
pub use variant::XdsVariant;
pub use view::View;
