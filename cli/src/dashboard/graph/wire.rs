//! The shape of a link between two nodes.

use super::layout::{Layout, NODE_HEIGHT, NODE_WIDTH, Point};
use crate::traffic::PartyView;

/// The length of an arrowhead.
const ARROW: f64 = 9.0;
/// How far a link in a ring bends, relative to its length. Opposite links then do not overlap.
const BEND: f64 = 0.07;

#[derive(Debug)]
pub(super) struct Wire {
    /// SVG path data.
    pub(super) path: String,
    /// Where the arrowhead starts, and its direction in degrees.
    pub(super) arrow: (Point, f64),
    pub(super) label: Point,
}

impl Wire {
    pub(super) fn new(layout: &Layout, ends: &(PartyView, PartyView)) -> Option<Self> {
        let (from, to) = (*layout.nodes.get(&ends.0)?, *layout.nodes.get(&ends.1)?);
        if layout.is_ring {
            return Some(Self::direct(from, to));
        }
        // A link that is newer than the layout has no route.
        Some(Self::layered(
            from,
            layout.routes.get(ends).map_or(&[], Vec::as_slice),
            to,
        ))
    }

    /// Runs horizontally through each layer, and changes height only between layers.
    fn layered(from: Point, crossings: &[Point], to: Point) -> Self {
        let sign = (to.0 - from.0).signum();
        let side = sign * NODE_WIDTH / 2.0;
        let end = (to.0 - side - sign * ARROW, to.1);
        let mut at = (from.0 + side, from.1);
        let mut path = format!("M{:.0} {:.0}", at.0, at.1);
        let curve = |a: Point, b: Point| {
            let x = a.0.midpoint(b.0);
            format!("C{x:.0} {:.0} {x:.0} {:.0} {:.0} {:.0}", a.1, b.1, b.0, b.1)
        };
        for &(x, y) in crossings {
            path += &format!("{}H{:.0}", curve(at, (x - side, y)), x + side);
            at = (x + side, y);
        }
        Self {
            path: path + &curve(at, end),
            arrow: (end, 90.0 - 90.0 * sign),
            label: crossings.last().copied().unwrap_or(middle(at, end)),
        }
    }

    /// Bends slightly from the border of one node to that of the other.
    fn direct(from: Point, to: Point) -> Self {
        let (x, y) = middle(from, to);
        let control = (x + (to.1 - from.1) * BEND, y - (to.0 - from.0) * BEND);
        let (start, end) = (border(from, control, 0.0), border(to, control, ARROW));
        let angle = (end.1 - control.1).atan2(end.0 - control.0).to_degrees();
        let points = [start, control, end].map(|(x, y)| format!("{x:.0} {y:.0}"));
        Self {
            path: format!("M{}Q{} {}", points[0], points[1], points[2]),
            arrow: (end, angle),
            label: middle(middle(start, end), control),
        }
    }
}

fn middle(a: Point, b: Point) -> Point {
    (a.0.midpoint(b.0), a.1.midpoint(b.1))
}

/// Returns the point that is `gap` outside a node, in the direction of `towards`.
fn border(centre: Point, towards: Point, gap: f64) -> Point {
    let (dx, dy) = (towards.0 - centre.0, towards.1 - centre.1);
    let inside = (NODE_WIDTH / 2.0 / dx.abs()).min(NODE_HEIGHT / 2.0 / dy.abs());
    let scale = inside + gap / dx.hypot(dy);
    (centre.0 + dx * scale, centre.1 + dy * scale)
}
