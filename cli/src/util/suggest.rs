//! "Did you mean" suggestions for mistyped names.

use similar::get_close_matches;

/// The similarity, from 0 to 1, that a name needs to be suggested.
const MIN_SIMILARITY: f32 = 0.6;

/// Returns the name most similar to `typed`, if any is close enough.
pub(crate) fn closest_match<'a>(typed: &str, names: &[&'a str]) -> Option<&'a str> {
    get_close_matches(typed, names, 1, MIN_SIMILARITY).pop()
}
