//! Byte streams over any transport, and the relay between two of them.

mod versionless;
mod first_line;
mod relay;
mod reset_check;
mod stream;
mod transport;

pub use first_line::{FirstLine, HiddenRequest};
pub use relay::relay;
pub(crate) use reset_check::ResetCheck;
pub(crate) use stream::LINGER;
pub use stream::Stream;
pub use versionless::VersionlessRequests;
