//! The shape of a link between two nodes.

use cli_core::traffic::PartyView;

use super::layout::{Flow, Layout, NODE_HEIGHT, NODE_WIDTH, Point};

/// The length of an arrowhead.
const ARROW: f64 = 9.0;
/// How far a link in a ring bends, relative to its length. Opposite links then do not overlap.
const BEND: f64 = 0.07;

/// The width and the height that the straight part of a link has for its label.
const RUN: Point = (136.0, 28.0);
/// The points that stand for a curve when labels are placed.
const SAMPLES: u32 = 12;

/// The end of a link near which it runs straight, and has its label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LabelEnd {
    From,
    To,
}

#[derive(Debug)]
pub(super) struct Wire {
    /// SVG path data.
    pub(super) path: String,
    /// Where the arrowhead starts, and its direction in degrees.
    pub(super) arrow: (Point, f64),
    pub(super) label: Point,
    /// Points along it.
    pub(super) points: Vec<Point>,
}

impl Wire {
    pub(super) fn new(
        layout: &Layout,
        ends: &(PartyView, PartyView),
        label: LabelEnd,
    ) -> Option<Self> {
        let (from, to) = (*layout.nodes.get(&ends.0)?, *layout.nodes.get(&ends.1)?);
        let Some(flow) = layout.flow else {
            return Some(Self::direct(from, to));
        };
        // A link that is newer than the layout has no route.
        Some(Self::layered(
            flow,
            from,
            layout.routes.get(ends).map_or(&[], Vec::as_slice),
            to,
            label,
        ))
    }

    /// Runs straight through each layer, and bends only between layers.
    fn layered(flow: Flow, from: Point, crossings: &[Point], to: Point, label: LabelEnd) -> Self {
        // The corners are computed as if the flow were to the right.
        let [from, to] = [from, to].map(|point| flow.transpose(point));
        let sign = (to.0 - from.0).signum();
        let side = sign * flow.transpose((NODE_WIDTH, NODE_HEIGHT)).0 / 2.0;
        let (start, end) = ((from.0 + side, from.1), (to.0 - side - sign * ARROW, to.1));
        // A link that crosses a layer has room for its label there.
        let run = if crossings.is_empty() {
            sign * flow.transpose(RUN).0
        } else {
            0.0
        };
        let (first, last, middle) = match label {
            LabelEnd::From => (
                (start.0 + run, start.1),
                end,
                (start.0 + run / 2.0, start.1),
            ),
            LabelEnd::To => (start, (end.0 - run, end.1), (end.0 - run / 2.0, end.1)),
        };
        let mut corners = vec![start, first];
        corners.extend(
            crossings
                .iter()
                .map(|point| flow.transpose(*point))
                .flat_map(|(x, y)| [(x - side, y), (x + side, y)]),
        );
        corners.extend([last, end]);
        let text = |(x, y): Point| format!("{x:.0} {y:.0}");
        let mut path = format!("M{}", text(flow.transpose(start)));
        let mut points = Vec::new();
        for pair in corners.windows(2) {
            let (a, b, x) = (pair[0], pair[1], pair[0].0.midpoint(pair[1].0));
            let curve = [a, (x, a.1), (x, b.1), b].map(|point| flow.transpose(point));
            path += &format!("C{} {} {}", text(curve[1]), text(curve[2]), text(curve[3]));
            points.extend(samples(curve));
        }
        let (dx, dy) = flow.transpose((sign, 0.0));
        Self {
            path,
            arrow: (flow.transpose(end), dy.atan2(dx).to_degrees()),
            label: crossings.last().copied().unwrap_or(flow.transpose(middle)),
            points,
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
            points: samples([start, control, control, end]).collect(),
        }
    }
}

/// Returns points on a cubic Bézier curve.
fn samples([a, b, c, d]: [Point; 4]) -> impl Iterator<Item = Point> {
    (0..=SAMPLES).map(move |step| {
        let t = f64::from(step) / f64::from(SAMPLES);
        let mix = |a: Point, b: Point| (a.0 + (b.0 - a.0) * t, a.1 + (b.1 - a.1) * t);
        mix(mix(mix(a, b), mix(b, c)), mix(mix(b, c), mix(c, d)))
    })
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
