//! The annotations of a canary Ingress.

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::syntax::escape_regex;

#[derive(Debug)]
pub(crate) struct Canary {
    /// Header matches in order of precedence, each with whether it selects the canary.
    pub(crate) selectors: Vec<(Value, bool)>,
    /// The canary's share of the other requests, out of `total`.
    pub(crate) weight: u32,
    pub(crate) total: u32,
}

impl Canary {
    pub(super) fn read(reader: &mut Annotations<'_>) -> Option<Self> {
        reader.flag("canary").filter(|is_canary| *is_canary)?;
        let mut selectors = Vec::new();
        let mut select = |kind: &str, name: &str, value: &str, is_canary: bool| {
            selectors.push((
                json!({"type": kind, "name": name, "value": value}),
                is_canary,
            ));
        };
        let value = reader.text("canary-by-header-value");
        let pattern = reader.text("canary-by-header-pattern");
        match (reader.text("canary-by-header"), value, pattern) {
            (None, ..) => {}
            (Some(name), Some(value), _) => select("Exact", name, value, true),
            (Some(name), None, Some(pattern)) => {
                select(
                    "RegularExpression",
                    name,
                    &format!(".*(?:{pattern}).*"),
                    true,
                );
            }
            (Some(name), None, None) => {
                select("Exact", name, "always", true);
                select("Exact", name, "never", false);
            }
        }
        if let Some(cookie) = reader.text("canary-by-cookie").map(escape_regex) {
            for (value, is_canary) in [("always", true), ("never", false)] {
                let pattern = format!("(.*[;,] *)?{cookie}={value}([;,].*)?");
                select("RegularExpression", "cookie", &pattern, is_canary);
            }
        }
        let total = reader.number("canary-weight-total");
        let total = total.filter(|it| *it > 0).unwrap_or(100);
        let weight = reader.number("canary-weight").unwrap_or(0).min(total);
        Some(Self {
            selectors,
            weight,
            total,
        })
    }
}
