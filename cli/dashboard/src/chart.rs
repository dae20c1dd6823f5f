//! Line charts of a timeline, as SVG.

use std::time::Duration;

use cli_core::traffic::{format_bytes, format_duration, format_rate};
use jiff::Timestamp;
use maud::{Html, html};
use xds_api::maille::v1::{MeshEvent, TrafficPoint, TrafficRequest};
use xds_api::traffic::WINDOW_SECONDS;

use super::changes::{self, clock};

/// The most points of a chart.
const MAX_POINTS: u32 = 120;
/// The intervals between the labels of the time axis, in minutes.
const LABEL_MINUTES: [i64; 7] = [1, 3, 10, 30, 60, 120, 240];

/// The edges of the plot, in a drawing of 560 by 190.
const LEFT: f64 = 56.0;
const RIGHT: f64 = 550.0;
const TOP: f64 = 12.0;
const BOTTOM: f64 = 164.0;

/// A line's label, its CSS class, and its value at a point. `None` leaves a gap.
type Line = (&'static str, &'static str, fn(&TrafficPoint) -> Option<f64>);

/// The data of a page's charts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timeline<'a> {
    pub(super) points: &'a [TrafficPoint],
    pub(super) changes: &'a [&'a MeshEvent],
    pub(super) window_seconds: u32,
}

/// Returns the request for the timeline and the changes of a page, without selectors. It covers the
/// page's window, but at least 15 minutes.
pub(super) fn timeline_request(window_seconds: u32) -> TrafficRequest {
    let span = window_seconds.max(*WINDOW_SECONDS.end());
    TrafficRequest {
        window_seconds: span,
        step_seconds: span.div_ceil(MAX_POINTS).next_multiple_of(10),
        changes_seconds: span,
        ..TrafficRequest::default()
    }
}

/// Renders the charts that apply to the traffic of a timeline.
pub(super) fn charts(timeline: Timeline<'_>, direction: &str) -> Html {
    fn latency(point: &TrafficPoint, quantile: f64) -> Option<f64> {
        Some(point.latency.as_ref()?.quantile(quantile)?.as_secs_f64())
    }
    let requests: [Line; 3] = [
        ("total", "total", |it| Some(it.requests)),
        ("failed", "failing", |it| Some(it.failed)),
        ("denied", "denied", |it| Some(it.denied)),
    ];
    let latencies: [Line; 3] = [
        ("p50", "total", |it| latency(it, 0.5)),
        ("p95", "second", |it| latency(it, 0.95)),
        ("p99", "degraded", |it| latency(it, 0.99)),
    ];
    let bytes: [Line; 1] = [("both directions", "total", |it| Some(it.bytes))];
    let seconds = |value| format_duration(Duration::from_secs_f64(value));
    html! {
        div .columns {
            (chart(&format!("{direction} requests per second"), timeline, &requests, format_rate))
            (chart("Latency", timeline, &latencies, seconds))
            (chart("TCP bytes per second", timeline, &bytes, format_bytes))
        }
    }
}

/// Renders nothing if all values are zero or unknown.
fn chart(
    title: &str,
    Timeline {
        points: timeline,
        changes,
        window_seconds,
    }: Timeline<'_>,
    lines: &[Line],
    format: fn(f64) -> String,
) -> Html {
    let values = timeline
        .iter()
        .flat_map(|point| lines.iter().filter_map(|line| line.2(point)));
    let (highest, Some(first)) = (values.fold(0.0, f64::max), timeline.first()) else {
        return html! {};
    };
    let now = Timestamp::now().as_second();
    // A young mesh gets a shorter axis, in whole minutes.
    let request = timeline_request(window_seconds);
    let span = ((now - first.time) / 60 + 1).clamp(2, i64::from(request.window_seconds / 60)) * 60;
    let plot = Plot {
        step: request.step_seconds.into(),
        start: now - span,
        span,
        top: round_up(highest * 1.05),
    };
    html! {
        @if highest > 0.0 {
            section .card.chart aria-label=(title) {
                h2 { (title) span .legend { @for (label, class, _) in lines { span .key.(class) { (label) } } } }
                svg viewBox="0 0 560 190" role="img" aria-label=(format!("{title}; the highest value is {}", format(highest))) {
                    (plot.axes(format))
                    @for (_, class, value) in lines { path .line.(class) d=(plot.path(timeline, *value)) {} }
                    @for point in timeline.iter().filter(|it| it.time >= plot.start) { (plot.tooltip(point, lines, format)) }
                    (plot.markers(changes))
                }
            }
        }
    }
}

/// Returns the next number that is 1, 2, 4, 6 or 8 times a power of ten, so that its half is round.
fn round_up(value: f64) -> f64 {
    let unit = 10_f64.powf(value.log10().floor());
    let mut candidates = [1.0, 2.0, 4.0, 6.0, 8.0]
        .into_iter()
        .map(|factor| factor * unit);
    candidates
        .find(|candidate| *candidate >= value)
        .unwrap_or(10.0 * unit)
}

/// The scales of a chart.
struct Plot {
    /// Unix seconds.
    start: i64,
    span: i64,
    /// The interval between points.
    step: i64,
    top: f64,
}

impl Plot {
    fn x(&self, time: i64) -> f64 {
        (LEFT + (RIGHT - LEFT) * (time - self.start) as f64 / self.span as f64).round()
    }

    fn y(&self, value: f64) -> f64 {
        (BOTTOM - (BOTTOM - TOP) * value / self.top).round()
    }

    fn axes(&self, format: fn(f64) -> String) -> Html {
        let minutes = LABEL_MINUTES
            .into_iter()
            .find(|minutes| self.span <= minutes * 360);
        let interval = minutes.unwrap_or(240) * 60;
        let times = (self.start / interval + 1..).map(|index| index * interval);
        let times = times.take_while(|time| *time < self.start + self.span - self.span / 20);
        html! {
            @for value in [0.0, self.top / 2.0, self.top] {
                line .grid x1=(LEFT) x2=(RIGHT) y1=(self.y(value)) y2=(self.y(value)) {}
                text x=(LEFT - 8.0) y=(self.y(value) + 4.0) text-anchor="end" { @if value > 0.0 { (format(value)) } @else { "0" } }
            }
            @for time in times {
                text x=(self.x(time)) y=(BOTTOM + 18.0) text-anchor="middle" { (clock(time, "%H:%M")) }
            }
        }
    }

    /// Returns a line's path data. A missing point breaks the line, and a lone point is a dot.
    fn path(&self, timeline: &[TrafficPoint], value: fn(&TrafficPoint) -> Option<f64>) -> String {
        let (mut data, mut previous) = (String::new(), None);
        if timeline.iter().filter_map(value).all(|value| value == 0.0) {
            return data;
        }
        for point in timeline.iter().filter(|point| point.time >= self.start) {
            let Some(value) = value(point) else { continue };
            let position = format!("{} {}", self.x(point.time), self.y(value));
            if previous != Some(point.time - self.step) {
                data.extend(["M", &position]);
            }
            data.extend(["L", &position]);
            previous = Some(point.time);
        }
        data
    }

    /// Marks the changes. Those that would touch share a marker.
    fn markers(&self, changes: &[&MeshEvent]) -> Html {
        let x = |event: &MeshEvent| self.x(event.time_millis / 1_000).min(RIGHT);
        let visible: Vec<_> = changes.iter().filter(|it| x(it) >= LEFT).collect();
        let column = |event: &MeshEvent| (x(event) / 10.0).floor();
        html! {
            @for group in visible.chunk_by(|a, b| column(a) == column(b)) {
                g .marker.endpoints[group.iter().all(|it| it.is_endpoints)] transform=(format!("translate({} {TOP})", x(group[0]))) {
                    title { @for event in group { (clock(event.time_millis / 1_000, "%H:%M:%S ")) (changes::describe(event)) "\n" } }
                    line y2=(BOTTOM - TOP) {}
                    path d="M-5 -9H5L0 0z" {}
                }
            }
        }
    }

    fn tooltip(&self, point: &TrafficPoint, lines: &[Line], format: fn(f64) -> String) -> Html {
        let width = (RIGHT - LEFT) * self.step as f64 / self.span as f64;
        html! {
            rect .hover x=(self.x(point.time) - width / 2.0) y=(TOP) width=(width) height=(BOTTOM - TOP) {
                title {
                    (clock(point.time, "%H:%M:%S"))
                    @for (label, _, value) in lines { @if let Some(value) = value(point) { "\n" (label) ": " (format(value)) } }
                }
            }
        }
    }
}
