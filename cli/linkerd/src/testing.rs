//! Helpers for the translation's unit tests.
#![allow(clippy::unwrap_used)]

use xds_api::yaml::{self, Budget};

use super::input::LinkerdInput;
use super::source::SourceObject;

/// Reads YAML documents, whose default namespace is `shop`.
pub(super) fn input(text: &str) -> LinkerdInput {
    let mut budget = Budget::for_input(text.len());
    let nodes = yaml::parse(text, &mut budget).map(|it| it.unwrap().into_node().unwrap());
    let objects = nodes.map(|node| SourceObject::new(node.to_json(), "shop"));
    LinkerdInput::new(objects.collect(), false).unwrap()
}
