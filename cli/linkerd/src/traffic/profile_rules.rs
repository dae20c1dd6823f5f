//! Converts the routes of a ServiceProfile to the rules of an HTTPRoute.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::annotations::{Translated, parse_duration, rule_codes, untranslatable};
use super::condition::{RequestCondition, ResponseCondition};
use super::first_match::{RequestPattern, keep_order};
use crate::output::{Migration, object_name};
use crate::source::{SourceId, SourceObject};

/// Linkerd retries until its budget is spent. A budget of concurrent retries does not limit a
/// client that sends one request at a time, so this number must.
const ATTEMPTS: u32 = 3;
/// The limit of Gateway API's CRD.
const MAX_PATH_BYTES: usize = 1024;
/// The limit of a TrafficPolicy's `minConcurrency`.
const MAX_CONCURRENCY: u32 = 10_000;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ProfileSpec {
    routes: Vec<ProfileRoute>,
    retry_budget: Option<ProfileBudget>,
    #[serde(rename = "dstOverrides")]
    _backends: Vec<IgnoredAny>,
    #[serde(rename = "opaquePorts")]
    _opaque_ports: IgnoredAny,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ProfileRoute {
    name: String,
    condition: RequestCondition,
    response_classes: Vec<ResponseClass>,
    is_retryable: bool,
    timeout: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ResponseClass {
    condition: ResponseCondition,
    #[serde(default)]
    is_failure: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProfileBudget {
    retry_ratio: f64,
    min_retries_per_second: u32,
}

impl ProfileSpec {
    pub(super) fn read(profile: &SourceObject) -> Translated<Self> {
        let spec = Option::<Self>::deserialize(profile.spec());
        spec.map(Option::unwrap_or_default)
            .map_err(|error| untranslatable("spec", error.to_string()))
    }

    /// Returns the `budget` of a TrafficPolicy, if the profile sets one and retries.
    pub(super) fn budget(&self) -> Option<Value> {
        let budget = self.retry_budget.as_ref()?;
        let percent = (budget.retry_ratio * 100.0).round().clamp(0.0, 100.0) as u32;
        let minimum = budget.min_retries_per_second.min(MAX_CONCURRENCY);
        let is_used = self.routes.iter().any(|it| it.is_retryable);
        is_used.then(|| json!({"percent": percent, "minConcurrency": minimum}))
    }

    /// Returns a rule without backends for each route that can match.
    pub(super) fn rules(&self, id: &SourceId, migration: &mut Migration) -> Translated<Vec<Value>> {
        let invalid = |route: &ProfileRoute, message: String| {
            untranslatable(&format!("route `{}`", route.name), message)
        };
        let patterns = self
            .routes
            .iter()
            .map(|route| route.condition.patterns().map_err(|it| invalid(route, it)));
        let mut patterns = patterns.collect::<Translated<Vec<_>>>()?;
        keep_order(&mut patterns);
        let (mut rules, mut names) = (Vec::new(), BTreeSet::new());
        for (route, patterns) in self
            .routes
            .iter()
            .zip(patterns)
            .filter(|(_, it)| !it.is_empty())
        {
            let mut rule = route
                .rule(&patterns, id, migration)
                .map_err(|it| invalid(route, it))?;
            let mut name = rule_name(&route.name);
            while !names.insert(name.clone()) {
                name = object_name(&format!("{name}-{}", rules.len() + 1));
            }
            rule["name"] = json!(name);
            rules.push(rule);
        }
        Ok(rules)
    }
}

/// Converts `GET /books/{id}` to `get-books-id`.
fn rule_name(route: &str) -> String {
    let words = route.split(|it: char| !it.is_ascii_alphanumeric());
    let name = Vec::from_iter(words.filter(|it| !it.is_empty())).join("-");
    object_name(&name.to_ascii_lowercase())
}

impl ProfileRoute {
    fn rule(
        &self,
        patterns: &[RequestPattern],
        id: &SourceId,
        migration: &mut Migration,
    ) -> Result<Value, String> {
        if patterns.iter().any(|it| it.path.len() > MAX_PATH_BYTES) {
            return Err(format!(
                "its path needs more than {MAX_PATH_BYTES} bytes; simplify the routes"
            ));
        }
        let matches = patterns.iter().map(|pattern| {
            let mut entry = json!({"path": {"type": "RegularExpression", "value": pattern.path}});
            if let Some(method) = &pattern.method {
                entry["method"] = json!(method);
            }
            entry
        });
        let mut rule = json!({"matches": Value::from_iter(matches)});
        if !self.timeout.is_empty() {
            rule["timeouts"] = json!({"request": parse_duration(self.timeout.trim())?});
            let message = "also limits the response's body; remove it from routes that stream";
            migration.differ(id, "timeout", message);
        }
        if (100..600).any(|status| self.is_failure(status) != (status >= 500)) {
            migration.differ(
                id,
                "responseClasses",
                "affect only retries, not success rates",
            );
        }
        if self.is_retryable {
            let failures = (400..600).filter(|it| self.is_failure(*it)).collect();
            rule["retry"] = json!({"attempts": ATTEMPTS, "codes": rule_codes(&failures)});
            let message = format!(
                "retries at most {ATTEMPTS} times, and not on gRPC statuses; the budget limits \
                 concurrent retries, not their rate"
            );
            migration.differ(id, "isRetryable", message);
        }
        Ok(rule)
    }

    fn is_failure(&self, status: u16) -> bool {
        let class = self
            .response_classes
            .iter()
            .find(|it| it.condition.matches(status));
        class.map_or(status >= 500, |it| it.is_failure)
    }
}
