//! What somebody has meant who typed a name that there is not.

use similar::get_close_matches;

/// From 0 to 1: how much two names have in common where one may be meant by the other.
const MIN_SIMILARITY: f32 = 0.6;

/// The name that is most like the one that was typed, if one is.
pub(super) fn closest_match<'a>(typed: &str, names: &[&'a str]) -> Option<&'a str> {
    get_close_matches(typed, names, 1, MIN_SIMILARITY).pop()
}
