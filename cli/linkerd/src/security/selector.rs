//! Kubernetes label selectors.

use std::collections::BTreeMap;

use cli_core::util::candidate_index::CandidateIndex;
use controller_model::kinds::StringFormat;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::workload::label_pairs;

/// The labels that Linkerd's injector adds to every pod. A pod loses them when it moves.
const NAMESPACE_LABEL: &str = "linkerd.io/workload-ns";
const CONTROL_PLANE_LABEL: &str = "linkerd.io/control-plane-ns";
const OWNER_LABEL_PREFIX: &str = "linkerd.io/proxy-";

/// The default selects everything.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SourceSelector {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) match_labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) match_expressions: Vec<LabelTest>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LabelTest {
    key: String,
    operator: TestOperator,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    values: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub(super) enum TestOperator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl LabelTest {
    pub(super) fn new(key: &str, operator: TestOperator, value: Option<&str>) -> Self {
        let values = Vec::from_iter(value.map(str::to_owned));
        Self {
            key: key.to_owned(),
            operator,
            values,
        }
    }

    fn accepts(&self, value: Option<&str>) -> bool {
        let is_listed = self.values.iter().any(|it| Some(it.as_str()) == value);
        match self.operator {
            TestOperator::In => is_listed,
            TestOperator::NotIn => !is_listed,
            TestOperator::Exists => value.is_some(),
            TestOperator::DoesNotExist => value.is_none(),
        }
    }
}

impl SourceSelector {
    fn tests(&self) -> impl Iterator<Item = LabelTest> {
        let labels = self.match_labels.iter();
        let labels = labels.map(|(key, value)| LabelTest::new(key, TestOperator::In, Some(value)));
        labels.chain(self.match_expressions.iter().cloned())
    }

    /// Returns the labels that a match needs, in the form of a [`CandidateIndex`].
    pub(super) fn required_labels(&self) -> Vec<(&str, &str)> {
        let mut labels = Vec::new();
        for (key, value) in &self.match_labels {
            labels.push((key.as_str(), value.as_str()));
        }
        for test in &self.match_expressions {
            if test.operator == TestOperator::In {
                labels.extend(test.values.iter().map(|value| (&*test.key, &**value)));
            }
        }
        labels
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        self.tests().try_for_each(|test| {
            if matches!(test.operator, TestOperator::In | TestOperator::NotIn)
                == test.values.is_empty()
            {
                return Err("give `In` and `NotIn` values, and the other operators none".to_owned());
            }
            StringFormat::LabelKey.check(&test.key)
        })
    }

    pub(super) fn matches(&self, labels: &Value) -> bool {
        self.tests().all(|it| it.accepts(labels[&it.key].as_str()))
    }

    /// Returns whether some labels match both selectors.
    pub(super) fn intersects(&self, other: &Self) -> bool {
        let tests = Vec::from_iter(self.tests().chain(other.tests()));
        tests.iter().all(|test| {
            let of_key = || tests.iter().filter(|it| it.key == test.key);
            let listed = of_key()
                .flat_map(|it| &it.values)
                .map(|it| Some(it.as_str()));
            // No valid selector lists `*`, so it stands for all other values.
            listed
                .chain([None, Some("*")])
                .any(|value| of_key().all(|it| it.accepts(value)))
        })
    }

    /// Removes the conditions on injected labels. Returns a key whose removal widens the selection.
    pub(super) fn remove_injected(
        &mut self,
        namespace: &str,
        control_plane: &str,
    ) -> Option<String> {
        let lost = self.tests().find(|it| match it.key.as_str() {
            NAMESPACE_LABEL => !it.accepts(Some(namespace)),
            CONTROL_PLANE_LABEL => !it.accepts(Some(control_plane)),
            key => is_injected_label(key),
        });
        self.match_labels.retain(|key, _| !is_injected_label(key));
        self.match_expressions
            .retain(|it| !is_injected_label(&it.key));
        lost.map(|it| it.key)
    }

    /// Returns the start of a policy's `spec`, which has no selector for a whole namespace.
    pub(super) fn to_spec(&self) -> Value {
        if *self == Self::default() {
            json!({})
        } else {
            json!({"selector": self})
        }
    }
}

/// Objects by their pod selector. Lookups keep their order.
#[derive(Debug)]
pub(crate) struct PodSelectorIndex<T>(CandidateIndex<T>);

impl<T> PodSelectorIndex<T> {
    pub(crate) fn new() -> Self {
        Self(CandidateIndex::default())
    }

    pub(crate) fn insert(&mut self, namespace: &str, selector: &Value, item: T) {
        let parsed = SourceSelector::deserialize(selector).unwrap_or_default();
        let mut labels = parsed.required_labels();
        // A pod template lacks the labels that Linkerd adds.
        labels.retain(|(key, _)| !is_injected_label(key));
        self.0.insert(namespace, labels, item);
    }

    /// Returns at least the objects of a namespace whose selector matches a pod's labels.
    pub(crate) fn candidates(&self, namespace: &str, labels: &Value) -> Vec<&T> {
        self.0.selecting(namespace, label_pairs(labels))
    }
}

pub(crate) fn is_injected_label(key: &str) -> bool {
    [NAMESPACE_LABEL, CONTROL_PLANE_LABEL].contains(&key) || key.starts_with(OWNER_LABEL_PREFIX)
}

/// Returns whether a Server's `podSelector` may have selected a pod while Linkerd labelled it.
pub fn selects_pod(selector: &Value, namespace: &str, labels: &Value) -> bool {
    let parsed = SourceSelector::deserialize(selector).unwrap_or_default();
    let holds = |test: LabelTest| match test.key.as_str() {
        NAMESPACE_LABEL => test.accepts(Some(namespace)),
        key => is_injected_label(key) || test.accepts(labels[key].as_str()),
    };
    selector.is_object() && parsed.tests().all(holds)
}

/// Returns whether a `podSelector` tests a label that pods lose when they leave Linkerd.
pub fn uses_injected_labels(selector: &Value) -> bool {
    let parsed = SourceSelector::deserialize(selector).unwrap_or_default();
    parsed.tests().any(|it| is_injected_label(&it.key))
}
