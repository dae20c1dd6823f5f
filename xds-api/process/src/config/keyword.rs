//! Enums that a file names by their variants.

use std::fmt;
use std::str::FromStr;

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned};

/// An enum that is written as the serde name of a variant.
pub(super) struct Keyword<T>(pub(super) T);

impl<T: DeserializeOwned> FromStr for Keyword<T> {
    type Err = KeywordError;

    fn from_str(text: &str) -> Result<Self, KeywordError> {
        T::deserialize(StrDeserializer::new(text)).map(Self)
    }
}

/// An unknown keyword. The message lists the valid ones.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct KeywordError(String);

impl de::Error for KeywordError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }

    fn unknown_variant(_found: &str, expected: &'static [&'static str]) -> Self {
        let (last, others) = expected.split_last().unwrap_or((&"", &[]));
        Self(format!("must be {} or {last}", others.join(", ")))
    }
}
