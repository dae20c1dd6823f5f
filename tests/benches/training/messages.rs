//! Random heads and bodies.

use hyper::HeaderMap;
use hyper::body::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use rand::RngExt;
use rand::distr::{Alphanumeric, SampleString};

/// The largest body has 2^19 bytes.
const MAX_SIZE_EXPONENT: u32 = 19;
static FILLER: [u8; 1 << MAX_SIZE_EXPONENT] = [b'.'; 1 << MAX_SIZE_EXPONENT];

/// The value of a header.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Constant(&'static str),
    /// Random text of at most this length.
    Random(usize),
}

/// The headers of one kind of message.
pub(crate) type Head = &'static [(&'static str, Field)];

/// Generates a message's headers.
pub(crate) fn headers(head: Head, random: &mut impl RngExt) -> anyhow::Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for &(name, field) in head {
        let value = match field {
            Field::Constant(value) => HeaderValue::from_static(value),
            Field::Random(length) => text(length, random).try_into()?,
        };
        headers.append(HeaderName::from_static(name), value);
    }
    Ok(headers)
}

/// Generates letters and digits, from half of `max_length` to all of it.
pub(crate) fn text(max_length: usize, random: &mut impl RngExt) -> String {
    let length = random.random_range(max_length / 2..=max_length);
    Alphanumeric.sample_string(random, length)
}

/// Generates a body that is not empty. Most are small, and one in 25 may exceed 16 KiB.
pub(crate) fn body(random: &mut impl RngExt) -> Bytes {
    let exponent = if random.random_ratio(1, 25) {
        random.random_range(16..=MAX_SIZE_EXPONENT)
    } else {
        random.random_range(5..=14)
    };
    Bytes::from_static(&FILLER[..random.random_range(1..=1 << exponent)])
}
