//! The traffic graph: `topology` chooses the nodes, `layout` places them, and `svg` draws them.

mod topology;
mod layout;
mod wire;
mod svg;

pub(super) use layout::LayoutCache;
pub(super) use svg::render;
pub(super) use topology::Topology;
