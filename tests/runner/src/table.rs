//! The table of units. The comment at the top of its file describes the fields.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use anyhow::{Context, ensure};
use serde::Deserialize;

use crate::selector::Selector;

pub(crate) const FILE: &str = "tests/units.yaml";
/// Makes tests take their long runs at full length.
pub(crate) const FULL_LENGTH: &str = "MAILLE_TEST_FULL";

#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) units: Vec<Unit>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    group: String,
    #[serde(default)]
    setup: Vec<String>,
    #[serde(default)]
    peers: Vec<String>,
    units: Vec<Unit>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Unit {
    /// `GROUP/NAME`, once the table is loaded.
    pub(crate) name: String,
    pub(crate) tests: Vec<Selector>,
    pub(crate) command: Option<String>,
    pub(crate) tier: Tier,
    pub(crate) class: Class,
    setup: Vec<String>,
    peers: Vec<String>,
    parts: Vec<Variables>,
}

type Variables = BTreeMap<String, String>;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tier {
    #[default]
    Ci,
    Full,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Class {
    Exclusive,
    #[default]
    Shared,
    Waiting,
}

/// A unit, or one range of its seeds. Each has its own result.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    pub(crate) name: String,
    pub(crate) unit: &'a Unit,
    pub(crate) variables: Variables,
}

impl Table {
    pub(crate) fn load() -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(FILE).with_context(|| format!("cannot read {FILE}"))?;
        Self::parse(&text).with_context(|| format!("{FILE} is invalid"))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut units = Vec::new();
        let mut names = BTreeSet::new();
        for group in serde_saphyr::from_str::<Vec<Group>>(text)? {
            for mut unit in group.units {
                ensure!(!unit.name.is_empty(), "name each unit of {}", group.group);
                let name = format!("{}/{}", group.group, unit.name);
                ensure!(names.insert(name.clone()), "two units are named {name}");
                ensure!(
                    unit.tests.is_empty() == unit.command.is_some(),
                    "{name} needs either `tests` or `command`"
                );
                unit.name = name;
                unit.setup = [group.setup.clone(), unit.setup].concat();
                unit.peers = [group.peers.clone(), unit.peers].concat();
                units.push(unit);
            }
        }
        Ok(Self { units })
    }

    /// Returns the named units and those of the named groups, or all units without any name.
    pub(crate) fn select(&self, names: &[String]) -> anyhow::Result<Vec<&Unit>> {
        for name in names {
            ensure!(
                self.units.iter().any(|unit| unit.is_in(name)),
                "no group or unit is named {name}; see {FILE}"
            );
        }
        let mut units = Vec::from_iter(&self.units);
        units.retain(|unit| names.is_empty() || names.iter().any(|name| unit.is_in(name)));
        Ok(units)
    }

    /// Returns all selectors with their units. A test belongs to the first that matches it.
    pub(crate) fn selectors(&self) -> impl Iterator<Item = (&Unit, &Selector)> {
        let units = self.units.iter();
        units.flat_map(|unit| unit.tests.iter().map(move |selector| (unit, selector)))
    }
}

impl Unit {
    fn is_in(&self, group_or_unit: &str) -> bool {
        self.name == group_or_unit || self.name.split('/').next() == Some(group_or_unit)
    }

    /// Returns the scripts that install what the unit needs. Each is quick when it is repeated.
    pub(crate) fn preparation(&self) -> Vec<String> {
        let fetch = |peer| format!("tests/peers/fetch {peer}");
        let setup = self.setup.iter().cloned();
        setup.chain(self.peers.iter().map(fetch)).collect()
    }

    pub(crate) fn parts(&self) -> Vec<Part<'_>> {
        let part = |name, variables| Part {
            name,
            unit: self,
            variables,
        };
        if self.parts.is_empty() {
            return vec![part(self.name.clone(), Variables::new())];
        }
        (1..)
            .zip(&self.parts)
            .map(|(number, variables)| part(format!("{}#{number}", self.name), variables.clone()))
            .collect()
    }
}

impl Class {
    pub(crate) const ALL: [Self; 3] = [Self::Exclusive, Self::Shared, Self::Waiting];

    /// Returns the number of tests that run at a time.
    pub(crate) fn threads(self) -> usize {
        match self {
            Self::Exclusive => 1,
            // Even these tests wait for a third of their time.
            Self::Shared => processors() + 1,
            Self::Waiting => processors() * 3,
        }
    }
}

pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, NonZeroUsize::get)
}
