//! Kubernetes label selectors, for `-l`.

use std::str::FromStr;

use serde_json::Value;

const SYNTAX: &str = "use key=value, key!=value, 'key in (a,b)', 'key notin (a,b)', key or '!key'";

/// A set of requirements that must all be met.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector(Vec<Requirement>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Requirement {
    key: String,
    /// The values that the label may have; `None` accepts any.
    values: Option<Vec<String>>,
    /// A negated requirement is also met if the label is absent.
    is_negated: bool,
}

impl Selector {
    /// Returns whether the selector has no requirements, and so matches everything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a JSON object of labels meets all requirements.
    pub fn matches(&self, labels: &Value) -> bool {
        self.0.iter().all(|requirement| {
            let is_listed = |value: &str| {
                let values = requirement.values.as_ref();
                values.is_none_or(|values| values.iter().any(|item| item == value))
            };
            labels[&requirement.key].as_str().is_some_and(is_listed) != requirement.is_negated
        })
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Selector, String> {
        if text.trim().is_empty() {
            return Ok(Selector::default());
        }
        let mut is_in_set = false;
        let parts = text.split(|next| {
            is_in_set = next == '(' || (is_in_set && next != ')');
            next == ',' && !is_in_set
        });
        let parsed = parts.map(|part| {
            requirement(part.trim()).ok_or_else(|| format!("cannot parse `{part}`; {SYNTAX}"))
        });
        parsed.collect::<Result<_, _>>().map(Selector)
    }
}

fn requirement(text: &str) -> Option<Requirement> {
    let (key, values, is_negated) = if let Some((head, set)) = text.split_once('(') {
        let (key, operator) = head.trim_end().rsplit_once(' ')?;
        let is_negated = match operator {
            "in" => false,
            "notin" => true,
            _ => return None,
        };
        (key, Some(set.strip_suffix(')')?), is_negated)
    } else if let Some((key, value)) = text.split_once("!=") {
        (key, Some(value), true)
    } else if let Some((key, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
        (key, Some(value), false)
    } else if let Some(key) = text.strip_prefix('!') {
        (key, None, true)
    } else {
        (text, None, false)
    };
    let values = match values {
        Some(values) => Some(values.split(',').map(word).collect::<Option<_>>()?),
        None => None,
    };
    Some(Requirement {
        key: word(key).filter(|key| !key.is_empty())?,
        values,
        is_negated,
    })
}

/// Trims a key or a value, and rejects characters that no label can contain.
fn word(text: &str) -> Option<String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    let text = text.trim();
    text.chars().all(is_legal).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_match_as_in_kubernetes() {
        let labels = json!({"app": "web", "example.com/tier": "front", "empty": ""});
        for (text, expected) in [
            ("", true),
            ("app=web", true),
            ("app == web", true),
            ("app=api", false),
            ("app!=web", false),
            ("team!=a", true),
            ("app", true),
            ("team", false),
            ("!app", false),
            ("!team", true),
            ("empty=", true),
            ("team=", false),
            ("app in (api, web),example.com/tier=front", true),
            ("app in (api,web),example.com/tier=back", false),
            ("app notin(api,web)", false),
            ("team notin (a)", true),
        ] {
            let matches = text.parse::<Selector>().map(|item| item.matches(&labels));
            assert_eq!(matches, Ok(expected), "{text}");
        }
    }

    #[test]
    fn malformed_selectors_are_rejected() {
        for text in [
            "=web", "a=b,", "a b", "a in (b", "a of (b)", "a=b=c", "!a=b", "a:b",
        ] {
            assert!(text.parse::<Selector>().is_err(), "{text}");
        }
    }
}
