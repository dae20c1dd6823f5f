//! Byte streams over any transport, and the relay between two of them.

mod first_line;
mod relay;
mod stream;
mod transport;

pub(crate) use first_line::{FirstLine, HiddenRequest};
pub(crate) use relay::relay;
pub(crate) use stream::{LINGER, Stream};
