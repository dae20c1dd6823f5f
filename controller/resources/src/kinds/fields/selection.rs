//! The `selector` and the `ports` with which a policy selects workloads.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::validator::{ObjectValidator, items};
use crate::kinds::{PortRef, StringFormat, is_default, labels, ordered};

/// A label selector.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct LabelSelector {
    /// Labels that a workload must all have.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = labels)]
    pub match_labels: BTreeMap<String, String>,
    /// Requirements that a workload's labels must all meet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub match_expressions: Vec<LabelRequirement>,
}

impl LabelSelector {
    /// Returns whether a workload's labels match. An empty selector matches nothing.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.evaluate(labels, None)
    }

    /// Returns whether every workload matches that has these labels, and any others.
    pub fn always_matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.evaluate(labels, Some(false))
    }

    /// Returns whether a workload can match that has these labels, and any others.
    pub fn may_match(&self, labels: &BTreeMap<String, String>) -> bool {
        self.evaluate(labels, Some(true))
    }

    /// Returns sets of labels, one of which every matching workload has, for a lookup in an index.
    /// Returns `None` if the selector requires no particular value.
    pub fn required_labels(&self) -> Option<Vec<BTreeMap<String, String>>> {
        if !self.match_labels.is_empty() {
            return Some(vec![self.match_labels.clone()]);
        }
        let mut requirements = self.match_expressions.iter();
        let listing = requirements.find(|requirement| requirement.operator == "In")?;
        let label = |value: &String| BTreeMap::from([(listing.key.clone(), value.clone())]);
        Some(listing.values.iter().map(label).collect())
    }

    /// `if_absent` overrides the result of each condition on a key that `labels` lacks.
    fn evaluate(&self, labels: &BTreeMap<String, String>, if_absent: Option<bool>) -> bool {
        let has_label = |(key, value): (&String, &String)| {
            labels
                .get(key)
                .map_or(if_absent == Some(true), |it| it == value)
        };
        let is_met = |requirement: &LabelRequirement| match labels.get(&requirement.key) {
            Some(value) => requirement.is_met(Some(value.as_str())),
            None => if_absent.unwrap_or_else(|| requirement.is_met(None)),
        };
        !is_default(self)
            && self.match_labels.iter().all(has_label)
            && self.match_expressions.iter().all(is_met)
    }
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = self.match_labels.iter();
        let pairs = labels.map(|(key, value)| format!("{key}={value}"));
        let expressions = self.match_expressions.iter().map(ToString::to_string);
        f.write_str(&Vec::from_iter(pairs.chain(expressions)).join(","))
    }
}

/// A requirement for one label.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct LabelRequirement {
    /// The key of the label.
    pub key: String,
    /// `In`, `NotIn`, `Exists` or `DoesNotExist`.
    pub operator: String,
    /// The values for `In` and `NotIn`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: Vec<String>,
}

impl LabelRequirement {
    /// Returns whether the label's value, or its absence, meets the requirement.
    pub(crate) fn is_met(&self, value: Option<&str>) -> bool {
        let is_listed = self.values.iter().any(|it| Some(it.as_str()) == value);
        match self.operator.as_str() {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            "DoesNotExist" => value.is_none(),
            _ => false,
        }
    }

    fn validate(&self, at: &str, validator: &mut ObjectValidator<'_>) {
        if let Err(message) = StringFormat::LabelKey.check(&self.key) {
            validator.error(format!("{at}.key"), message);
        }
        for (at, value) in items(at, "values", &self.values) {
            if let Err(message) = StringFormat::LabelValue.check(value) {
                validator.error(at, message);
            }
        }
        let message = match (self.operator.as_str(), self.values.is_empty()) {
            ("In" | "NotIn", false) | ("Exists" | "DoesNotExist", true) => return,
            ("In" | "NotIn", true) => "this operator needs `values`; add one",
            ("Exists" | "DoesNotExist", false) => "this operator has no `values`; remove them",
            _ => "unknown operator; use `In`, `NotIn`, `Exists` or `DoesNotExist`",
        };
        validator.error(format!("{at}.operator"), message);
    }
}

impl fmt::Display for LabelRequirement {
    /// Uses the syntax of `kubectl --selector`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, values) = (&self.key, self.values.join(","));
        match self.operator.as_str() {
            "Exists" => f.write_str(key),
            "DoesNotExist" => write!(f, "!{key}"),
            operator => write!(f, "{key} {} ({values})", operator.to_lowercase()),
        }
    }
}

/// The workloads and ports of a policy without a `targetRef`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkloadSelection<'a> {
    /// `None` selects all workloads of the policy's namespace.
    pub selector: Option<&'a LabelSelector>,
    /// An empty list selects all ports.
    pub ports: &'a [PortRef],
}

impl WorkloadSelection<'_> {
    /// Returns whether the selection has every port of every workload in the namespace.
    pub const fn is_everything(self) -> bool {
        self.selector.is_none() && self.ports.is_empty()
    }

    /// Returns whether the selection has a Service's target port, or `None` if that depends on the
    /// names that workloads give their ports.
    pub fn has_port(self, port: &PortRef) -> Option<bool> {
        if self.ports.is_empty() || self.ports.contains(port) {
            return Some(true);
        }
        let mut all = self.ports.iter().chain([port]);
        all.all(|it| matches!(it, PortRef::Number(_)))
            .then_some(false)
    }

    /// Returns the path of the field at which problems are reported.
    pub const fn path(self) -> &'static str {
        if self.selector.is_some() {
            "spec.selector"
        } else {
            "spec.ports"
        }
    }

    pub fn validate(self, has_target: bool, validator: &mut ObjectValidator<'_>) {
        if has_target && !self.ports.is_empty() {
            let message = "`ports` and `targetRef` are mutually exclusive; use `selector`, or name a Service's port in `targetRef.port`";
            validator.error("spec.ports", message);
        }
        validator.reject_duplicates(items("spec", "ports", self.ports), "port");
        if let Some(selector) = self.selector {
            let expressions = &selector.match_expressions;
            for (at, requirement) in items("spec.selector", "matchExpressions", expressions) {
                requirement.validate(&at, validator);
            }
        }
    }
}

impl fmt::Display for WorkloadSelection<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.selector {
            Some(selector) => write!(f, "{selector}")?,
            None => f.write_str("entire namespace")?,
        }
        for (index, port) in self.ports.iter().enumerate() {
            f.write_str(if index == 0 { ":" } else { "," })?;
            match port {
                PortRef::Number(number) => write!(f, "{number}")?,
                PortRef::Name(name) => f.write_str(name)?,
            }
        }
        Ok(())
    }
}
