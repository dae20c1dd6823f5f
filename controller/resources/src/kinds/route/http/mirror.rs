//! Request mirroring, and iteration over a rule's backends including its mirrors.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Filter;
use crate::kinds::{ObjectValidator, is_default, ordered, route::BackendRef};

/// A filter that sends copies of requests to a backend and discards the responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct RequestMirror {
    /// The Service that receives mirrored requests. Each request goes to one endpoint.
    #[schemars(extend("omit" = ["weight", "filters"]))]
    pub backend_ref: BackendRef,
    /// The percentage of requests to mirror. Default: 100.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 100))]
    pub percent: Option<u32>,
    /// The fraction of requests to mirror. Mutually exclusive with `percent`. Default: see
    /// `percent`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fraction: Option<Fraction>,
}

/// A fraction between 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Fraction {
    /// The numerator. Must not exceed the denominator.
    #[schemars(range(max = i32::MAX))]
    pub numerator: u32,
    /// The denominator. Default: 100.
    #[serde(default = "hundred")]
    #[schemars(range(min = 1, max = i32::MAX))]
    pub denominator: u32,
}

const fn hundred() -> u32 {
    100
}

impl Fraction {
    /// Returns the fraction for a percentage.
    pub const fn from_percent(percent: u32) -> Self {
        Self {
            numerator: percent,
            denominator: hundred(),
        }
    }

    /// Returns the fraction in parts per million, rounded down.
    pub fn per_million(self) -> u32 {
        const MILLION: u32 = 1_000_000;
        let share =
            u64::from(self.numerator) * u64::from(MILLION) / u64::from(self.denominator.max(1));
        u32::try_from(share).map_or(MILLION, |share| share.min(MILLION))
    }
}

/// Validates the `percent` and `fraction` fields of the object at the path `at`.
pub(crate) fn validate_share(
    percent: Option<u32>,
    fraction: Option<Fraction>,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    if percent.is_some() && fraction.is_some() {
        let message = "`percent` and `fraction` are mutually exclusive; remove one";
        validator.error(format!("{at}.fraction"), message);
    }
    if let Some(fraction) = fraction
        && fraction.numerator > fraction.denominator
    {
        let message = format!(
            "the fraction {}/{} is greater than 1; use a numerator of at most {}",
            fraction.numerator, fraction.denominator, fraction.denominator
        );
        validator.error(format!("{at}.fraction.numerator"), message);
    }
}

/// Returns whether a rule has a mirror, and a backend whose own filters add request headers.
pub fn mirrors_backend_headers(filters: &[Filter], backends: &[BackendRef]) -> bool {
    let adds_headers = |filter: &Filter| match filter {
        Filter::RequestHeaderModifier {
            request_header_modifier: changes,
        } => !changes.set.is_empty() || !changes.add.is_empty(),
        _ => false,
    };
    filters
        .iter()
        .any(|it| matches!(it, Filter::RequestMirror { .. }))
        && backends.iter().flat_map(|it| &it.filters).any(adds_headers)
}

impl RequestMirror {
    pub(super) fn validate(&self, at: &str, validator: &mut ObjectValidator<'_>) {
        validate_share(self.percent, self.fraction, at, validator);
    }

    /// Returns the mirrored share of requests, in parts per million.
    pub fn per_million(&self) -> u32 {
        let percent = Fraction::from_percent(self.percent.unwrap_or(100));
        self.fraction.unwrap_or(percent).per_million()
    }
}

/// The position of a backend reference in a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackendPosition {
    /// An index into `backendRefs`.
    Backend(usize),
    /// The index of a mirror in `filters`.
    Mirror(usize),
    /// The index of an `ExternalAuth` filter in `filters`.
    Authorizer(usize),
}

impl fmt::Display for BackendPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backend(index) => write!(f, "backendRefs[{index}]"),
            Self::Mirror(index) => write!(f, "filters[{index}].requestMirror.backendRef"),
            Self::Authorizer(index) => write!(f, "filters[{index}].externalAuth.backendRef"),
        }
    }
}

/// Returns every backend reference of a rule, including those of filters, with its position.
pub fn all_backends<'a>(
    backends: &'a [BackendRef],
    filters: &'a [Filter],
) -> impl Iterator<Item = (BackendPosition, &'a BackendRef)> {
    let weighted = backends.iter().enumerate();
    let weighted = weighted.map(|(index, backend)| (BackendPosition::Backend(index), backend));
    let mirrors = filters.iter().enumerate();
    weighted.chain(mirrors.filter_map(|(index, filter)| match filter {
        Filter::RequestMirror { request_mirror } => {
            Some((BackendPosition::Mirror(index), &request_mirror.backend_ref))
        }
        Filter::ExternalAuth { external_auth } => Some((
            BackendPosition::Authorizer(index),
            &external_auth.backend_ref,
        )),
        _ => None,
    }))
}

/// The mutable version of [`all_backends`].
pub fn all_backends_mut<'a>(
    backends: &'a mut [BackendRef],
    filters: &'a mut [Filter],
) -> impl Iterator<Item = (BackendPosition, &'a mut BackendRef)> {
    let weighted = backends.iter_mut().enumerate();
    let weighted = weighted.map(|(index, backend)| (BackendPosition::Backend(index), backend));
    let mirrors = filters.iter_mut().enumerate();
    weighted.chain(mirrors.filter_map(|(index, filter)| match filter {
        Filter::RequestMirror { request_mirror } => Some((
            BackendPosition::Mirror(index),
            &mut request_mirror.backend_ref,
        )),
        Filter::ExternalAuth { external_auth } => Some((
            BackendPosition::Authorizer(index),
            &mut external_auth.backend_ref,
        )),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_mirrored_share_is_converted_to_parts_per_million() {
        let check = |fields: &str, expected: u32| {
            let json = format!("{{\"backendRef\":{{\"name\":\"copy\",\"port\":80}}{fields}}}");
            let mirror: RequestMirror = serde_json::from_str(&json).unwrap();
            assert_eq!(mirror.per_million(), expected, "{fields}");
        };
        check("", 1_000_000);
        check(",\"percent\":0", 0);
        check(",\"percent\":42", 420_000);
        check(",\"fraction\":{\"numerator\":50}", 500_000);
        check(",\"fraction\":{\"numerator\":1,\"denominator\":3}", 333_333);
        check(
            ",\"fraction\":{\"numerator\":5,\"denominator\":1}",
            1_000_000,
        );
    }
}
