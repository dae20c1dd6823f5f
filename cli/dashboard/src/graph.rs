//! The traffic graph: `topology` chooses the nodes, `layout` places them, and `svg` and
//! `links` draw them.

mod topology;
mod layout;
mod wire;
mod links;
mod svg;

pub(super) use layout::LayoutCache;
pub(super) use svg::render;
#[cfg(test)]
pub(super) use topology::tests::chain;
pub(super) use topology::{GraphView, Topology};
