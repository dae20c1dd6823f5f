//! Sets of calls, with intersection and difference.
//!
//! Linkerd picks one route or Server for a call, whereas Maille's rules add up. A translated rule
//! must therefore exclude the calls that something else takes.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use serde_json::{Value, json};

/// The limit on the sets of one difference, which can grow exponentially with header conditions.
const MAX_SETS: usize = 512;

/// A property of a call. Two patterns for one attribute are either nested or disjoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Attribute {
    Identity,
    Network,
    Host,
    Method,
    Path,
    Header(String),
}

impl Attribute {
    fn is_of_client(&self) -> bool {
        matches!(self, Self::Identity | Self::Network)
    }

    /// Returns whether one of `patterns` matches all that `inner` does.
    fn covers(&self, patterns: &BTreeSet<String>, inner: &str) -> bool {
        let contains = |outer: &String| match self {
            Self::Network => {
                let outer = outer.parse::<IpNet>().ok()?;
                Some(outer.contains(&inner.parse::<IpNet>().ok()?))
            }
            Self::Host => Some(inner.ends_with(outer.strip_prefix('*')?)),
            _ => Some(inner.starts_with(outer.strip_suffix('*')?)),
        };
        patterns.contains(inner) || patterns.iter().any(|it| contains(it) == Some(true))
    }

    /// Returns the names of the field and of its negation in a rule.
    fn fields(&self) -> [&'static str; 2] {
        match self {
            Self::Identity => ["identities", "notIdentities"],
            Self::Network => ["networks", "notNetworks"],
            Self::Host => ["hosts", "notHosts"],
            Self::Method => ["methods", "notMethods"],
            Self::Path => ["paths", "notPaths"],
            Self::Header(_) => ["values", "notValues"],
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ValueSet {
    /// Empty means any value.
    included: BTreeSet<String>,
    excluded: BTreeSet<String>,
}

impl ValueSet {
    fn intersect(&self, other: &Self, attribute: &Attribute) -> Option<Self> {
        let mut excluded = &self.excluded | &other.excluded;
        let mut included = &self.included | &other.included;
        if !included.is_empty() {
            included.retain(|it| {
                self.includes(it, attribute)
                    && other.includes(it, attribute)
                    && !attribute.covers(&excluded, it)
            });
            included.first()?;
            excluded.retain(|it| attribute.covers(&included, it));
        }
        Some(Self { included, excluded })
    }

    fn includes(&self, pattern: &str, attribute: &Attribute) -> bool {
        self.included.is_empty() || attribute.covers(&self.included, pattern)
    }

    /// Returns the sets whose union is the complement.
    fn complement(&self) -> impl Iterator<Item = Self> {
        let outside = Self {
            excluded: self.included.clone(),
            ..Self::default()
        };
        let excepted = Self {
            included: self.excluded.clone(),
            ..Self::default()
        };
        [outside, excepted]
            .into_iter()
            .filter(|it| *it != Self::default())
    }
}

/// The calls that meet a condition on each of some attributes. The default is all calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CallSet(BTreeMap<Attribute, ValueSet>);

impl CallSet {
    /// Sets the patterns of an attribute. Without a pattern, the set is unchanged.
    pub(super) fn with<T: ToString>(mut self, attribute: Attribute, patterns: &[T]) -> Self {
        if !patterns.is_empty() {
            self.0.entry(attribute).or_default().included =
                patterns.iter().map(T::to_string).collect();
        }
        self
    }

    /// Sets the excluded patterns of an attribute.
    pub(super) fn without<T: ToString>(mut self, attribute: Attribute, patterns: &[T]) -> Self {
        if !patterns.is_empty() {
            self.0.entry(attribute).or_default().excluded =
                patterns.iter().map(T::to_string).collect();
        }
        self
    }

    /// Returns `None` if no call is in both sets.
    pub(super) fn intersect(&self, other: &Self) -> Option<Self> {
        let mut conditions = other.0.iter();
        conditions.try_fold(self.clone(), |set, (attribute, values)| {
            set.narrow(attribute, values)
        })
    }

    fn narrow(mut self, attribute: &Attribute, values: &ValueSet) -> Option<Self> {
        let own = self.0.entry(attribute.clone()).or_default();
        *own = own.intersect(values, attribute)?;
        Some(self)
    }

    /// Returns whether one of `sets` contains this one.
    pub(super) fn is_within(&self, sets: &[Self]) -> bool {
        sets.iter().any(|it| it.contains(self))
    }

    fn contains(&self, inner: &Self) -> bool {
        self.0.iter().all(|(attribute, values)| {
            inner.0.get(attribute).is_some_and(|own| {
                values
                    .complement()
                    .all(|it| own.intersect(&it, attribute).is_none())
            })
        })
    }

    /// Returns whether a part of the request is excluded, which Maille extends to other spellings.
    pub(super) fn excludes_requests(&self) -> bool {
        self.0
            .iter()
            .any(|(attribute, it)| !attribute.is_of_client() && !it.excluded.is_empty())
    }

    /// Returns sets whose union has the calls that are in none of `others`.
    pub(super) fn minus(self, others: &[Self]) -> Result<Vec<Self>, String> {
        others.iter().try_fold(vec![self], |sets, other| {
            let pieces = Vec::from_iter(sets.into_iter().flat_map(|it| it.minus_one(other)));
            check_size(&pieces)?;
            Ok(without_subsets(pieces))
        })
    }

    fn minus_one(mut self, other: &Self) -> Vec<Self> {
        let Some(common) = self.intersect(other) else {
            return vec![self];
        };
        let mut pieces = Vec::new();
        for (attribute, values) in &other.0 {
            pieces.extend(
                values
                    .complement()
                    .filter_map(|it| self.clone().narrow(attribute, &it)),
            );
            // Disjoint pieces are fewer. But a request with an ambiguous spelling would fall
            // between them, so only the clients are partitioned.
            if attribute.is_of_client() {
                self.0
                    .insert(attribute.clone(), common.0[attribute].clone());
            }
        }
        pieces
    }

    /// Returns the entry of a rule's `from` or `to`, or null if it has no condition.
    fn entry(&self, of_client: bool) -> Value {
        let (mut entry, mut headers) = (Value::Null, Vec::new());
        for (attribute, values) in self.0.iter().filter(|it| it.0.is_of_client() == of_client) {
            let fill = |target: &mut Value| {
                let lists = attribute
                    .fields()
                    .into_iter()
                    .zip([&values.included, &values.excluded]);
                for (field, list) in lists.filter(|(_, list)| !list.is_empty()) {
                    target[field] = json!(list);
                }
            };
            if let Attribute::Header(name) = attribute {
                let mut header = json!({"name": name});
                fill(&mut header);
                headers.push(header);
                entry["headers"] = json!(headers);
            } else {
                fill(&mut entry);
            }
        }
        entry
    }
}

fn check_size(sets: &[CallSet]) -> Result<(), String> {
    if sets.len() > MAX_SETS {
        return Err(format!(
            "it needs more than {MAX_SETS} rules; use fewer overlapping matches"
        ));
    }
    Ok(())
}

/// Returns sets whose union has the calls that are in both unions.
pub(super) fn intersect_unions(
    first: Vec<CallSet>,
    second: &[CallSet],
) -> Result<Vec<CallSet>, String> {
    let (mut common, mut pieces) = (Vec::new(), Vec::new());
    for set in first {
        if set.is_within(second) {
            common.push(set);
        } else {
            pieces.extend(without_subsets(Vec::from_iter(
                second.iter().filter_map(|it| it.intersect(&set)),
            )));
            check_size(&pieces)?;
        }
    }
    common.extend(pieces);
    Ok(without_subsets(common))
}

/// Removes each set that another one contains.
pub(super) fn without_subsets(sets: Vec<CallSet>) -> Vec<CallSet> {
    let mut kept: Vec<CallSet> = Vec::new();
    for set in sets {
        if !set.is_within(&kept) {
            kept.retain(|it| !set.contains(it));
            kept.push(set);
        }
    }
    kept
}

/// Returns the rules of an AuthorizationPolicy that match the union, one for each kind of client.
pub(super) fn to_rules(sets: &[CallSet]) -> Vec<Value> {
    let mut groups: Vec<(Value, Vec<Value>)> = Vec::new();
    for set in sets {
        let (from, to) = (set.entry(true), set.entry(false));
        match groups.iter_mut().find(|it| it.0 == from) {
            Some(group) => group.1.push(to),
            None => groups.push((from, vec![to])),
        }
    }
    let rules = groups.into_iter().map(|(from, to)| {
        let fields = [("from", vec![from]), ("to", to)].into_iter();
        Value::from_iter(fields.filter(|(_, entries)| !entries.contains(&Value::Null)))
    });
    rules.collect()
}
