//! The expressions that block the paths of a refused Ingress.
//!
//! A served path's policies also apply to the spellings that a backend may treat as equal: another
//! letter case, percent-encoding, a final slash and a format such as `.json`. The gateway relates
//! two routes by their backend, which a block lacks, so a block must match those spellings itself.

use super::paths::{Cover, Pattern, has_top_level_alternative, operators};
use super::syntax::escape_regex;

/// Returns the cover for all spellings of a path, or `None` if it has no other.
pub(super) fn spellings(pattern: &Pattern, precedes_exact: bool) -> Option<Cover> {
    let (text, start) = (pattern.text(), pattern.literal_start());
    let stem = any_encoding(start);
    let expression = match pattern {
        Pattern::Exact(_) | Pattern::Segments(_) if text == "/" => return None,
        Pattern::Exact(_) => format!(r"(?i){stem}(?:\.[^/]*)?/?$"),
        Pattern::Segments(_) => format!(r"(?i){stem}(?:/.*|\.[^/]*/?)?$"),
        Pattern::Bytes(_) => format!("(?i){}.*", any_encoding(text)),
        // nginx anchors only the first alternative.
        Pattern::Regex(_) if has_top_level_alternative(text) => {
            format!("(?i).*(?:^{}).*", any_ending(text))
        }
        Pattern::Regex(_) => format!("(?i){stem}{}.*", any_ending(&text[start.len()..])),
        Pattern::Cover(_) => return None,
    };
    Some(Cover {
        text: text.to_owned(),
        start: start.to_owned(),
        expression,
        precedes_exact,
        priority: 0,
    })
}

/// Returns the cover for all paths with the literal start of a pattern that may be invalid.
pub(super) fn by_prefix(pattern: &Pattern) -> Cover {
    let start = pattern.literal_start();
    Cover {
        text: pattern.text().to_owned(),
        start: start.to_owned(),
        expression: format!("(?i){}.*", any_encoding(start)),
        precedes_exact: true,
        priority: 0,
    }
}

/// Returns a valid expression that matches every text with the literal start of an invalid one. It
/// is at least as long, so that its route loses no precedence.
pub fn widen_regex(expression: &str) -> String {
    let bare = expression
        .trim_start_matches("(?i)")
        .trim_start_matches('^');
    let mut widened = by_prefix(&Pattern::Regex(bare.to_owned())).expression;
    while widened.len() < expression.len() {
        widened += ".*";
    }
    widened
}

/// Matches a literal, also with percent-encoded reserved characters. The gateway decodes the rest.
fn any_encoding(literal: &str) -> String {
    let spell = |letter: char| {
        let escaped = escape_regex(&letter.to_string());
        if letter.is_ascii_punctuation() && !"/%-._~".contains(letter) {
            format!("(?:{escaped}|%{:02X})", u32::from(letter))
        } else {
            escaped
        }
    };
    literal.chars().map(spell).collect()
}

/// Lets each `$` of an expression also match a final slash or a format.
pub(super) fn any_ending(text: &str) -> String {
    let (mut out, mut copied) = (String::new(), 0);
    for rest in operators(text).filter(|rest| rest.starts_with('$')) {
        let position = text.len() - rest.len();
        out += &text[copied..position];
        out += r"(?:\.[^/]*)?/?$";
        copied = position + 1;
    }
    out + &text[copied..]
}
