//! The changes to the mesh beside the traffic: which of them concern some traffic, and which one
//! came just before its failure.

use std::collections::BTreeSet;

use cli_core::printer::one_line;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use maud::{Html, html};
use xds_api::maille::v1::MeshEvent;

use super::calls::Call;
use super::health::Health;

/// A change up to this long before a failure may have caused it.
pub(super) const LOOKBACK_SECONDS: u32 = 120;

/// How closely a change concerns some traffic, from the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relevance {
    /// It applies to the whole mesh, or to a namespace of the traffic.
    Scope,
    /// It is about a Service or a route of the traffic.
    Named,
}

/// Returns how a change concerns traffic in `namespaces` that uses the Services and routes `names`.
pub(super) fn relevance(
    event: &MeshEvent,
    names: &BTreeSet<String>,
    namespaces: &[&str],
) -> Option<Relevance> {
    let is_route = event.kind.ends_with("Route")
        && names.contains(&format!("{}/{}", event.namespace, event.name));
    if is_route || event.services.iter().any(|service| names.contains(service)) {
        return Some(Relevance::Named);
    }
    // A `Workload` without Services is a client, which says nothing about its neighbours.
    let is_general = event.services.is_empty() && event.kind != "Workload";
    (is_general && (event.is_mesh_wide || namespaces.contains(&&*event.namespace)))
        .then_some(Relevance::Scope)
}

/// Returns the change that came just before a call's problem. Proxies report every `interval`
/// seconds, so the problem began within that time from its reported start.
pub(super) fn cause<'a>(
    call: &Call,
    events: &'a [MeshEvent],
    interval: u32,
    now: i64,
) -> Option<&'a MeshEvent> {
    let (figures, interval) = (&call.figures, i64::from(interval));
    let is_stalled = Health::of_waiting(figures) > Health::of_failures(figures);
    let stalled_since = || now - figures.oldest_in_flight().as_secs().cast_signed() - interval;
    let since = is_stalled.then(stalled_since).or(figures.errors_since())?;
    let period = since - i64::from(LOOKBACK_SECONDS)..=since + interval + 1;
    let namespaces = [&*call.client.namespace, &call.server.namespace];
    let is_near = |event: &MeshEvent| event.time_millis / 1_000 >= since - interval - 1;
    // A bad new endpoint fails at once, and no endpoint makes a policy inject faults.
    let is_injected = figures.errors.keys().any(|it| it == "fault");
    let can_explain = |it: &MeshEvent| {
        it.kind != "Workload" || (!is_injected && (is_near(it) || !it.action.starts_with("gained")))
    };
    let candidates = events
        .iter()
        .filter(|it| period.contains(&(it.time_millis / 1_000)) && can_explain(it));
    let ranked = candidates.filter_map(|it| Some((relevance(it, &call.names, &namespaces)?, it)));
    let best = ranked.max_by_key(|(relevance, it)| (is_near(it), *relevance, it.time_millis));
    best.map(|(_, event)| event)
}

/// Describes a change in plain text, without its time.
pub(super) fn describe(event: &MeshEvent) -> String {
    let author = if event.author.is_empty() {
        String::new()
    } else {
        format!(" by {}", short_author(&event.author))
    };
    one_line(&format!(
        "{} {}/{} {}{author}",
        event.kind, event.namespace, event.name, event.action
    ))
}

/// Shortens a SPIFFE ID to its last segment, which is the user's name.
fn short_author(author: &str) -> &str {
    let path = author.strip_prefix("spiffe://");
    path.and_then(|path| path.rsplit('/').next())
        .unwrap_or(author)
}

/// Renders a change with its time.
pub(super) fn render(event: &MeshEvent) -> Html {
    html! {
        time .muted { (clock(event.time_millis / 1_000, "%H:%M:%S")) } " "
        span title=(one_line(&event.author)) { (describe(event)) }
    }
}

/// Formats a Unix time in the local time zone.
pub(super) fn clock(time: i64, format: &str) -> String {
    let time = Timestamp::from_second(time).unwrap_or_default();
    time.to_zoned(TimeZone::system())
        .strftime(format)
        .to_string()
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::{Flow, TrafficRow, TrafficStats};

    use super::*;
    use crate::calls::calls;

    /// Checks the cause of errors that were first reported for the period from 1,000 to 1,010 s.
    fn check(events: &[(i64, &str, &str)], expected: Option<&str>) {
        let row = TrafficRow {
            flow: Some(Flow {
                service: "shop/api:80".to_owned(),
                error: "no_backend".to_owned(),
                ..Flow::default()
            }),
            stats: Some(TrafficStats {
                requests: 1,
                failed: 1,
                ..TrafficStats::default()
            }),
            errors_since: 1_000,
            ..TrafficRow::default()
        };
        let event = |&(time, name, service): &(i64, &str, &str)| MeshEvent {
            time_millis: time * 1_000,
            name: name.to_owned(),
            services: service.split_whitespace().map(str::to_owned).collect(),
            is_mesh_wide: service.is_empty(),
            ..MeshEvent::default()
        };
        let events: Vec<_> = events.iter().map(event).collect();
        let found = cause(&calls(&[row])[0], &events, 10, 1_100);
        assert_eq!(found.map(|it| &*it.name), expected);
    }

    #[test]
    fn the_cause_is_the_closest_relevant_change_before_the_errors() {
        check(
            &[(800, "old", "shop/api"), (1_050, "fix", "shop/api")],
            None,
        );
        check(
            &[(1_004, "route", "shop/api"), (1_005, "other", "shop/db")],
            Some("route"),
        );
        check(
            &[(1_004, "route", "shop/api"), (1_005, "settings", "")],
            Some("route"),
        );
        check(
            &[(900, "route", "shop/api"), (1_005, "settings", "")],
            Some("settings"),
        );
    }
}
