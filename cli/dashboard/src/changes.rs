//! The changes to the mesh beside the traffic: which of them concern some traffic, and which one
//! came just before its failure.

use std::collections::BTreeSet;

use cli_core::printer::one_line;
use cli_core::traffic::{is_denial, is_status};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use maud::{Html, html};
use xds_api::maille::v1::MeshEvent;

use super::calls::Call;
use super::health::Health;
use super::outages::is_proxy_of;

/// A change up to this long before a failure may have caused it.
pub(super) const LOOKBACK_SECONDS: u32 = 120;

/// How closely a change concerns some traffic, from the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relevance {
    /// It applies to the whole mesh, or to a namespace of the traffic.
    Scope,
    /// It is about a Service, a route or a policy of the traffic.
    Named,
}

/// Returns how a change concerns traffic in `namespaces` that uses these Services and routes.
pub(super) fn relevance(
    event: &MeshEvent,
    services: &BTreeSet<String>,
    routes: &BTreeSet<String>,
    namespaces: &[&str],
) -> Option<Relevance> {
    let is_used_route = is_route(event) && routes.contains(&object_name(event));
    if is_used_route || event.services.iter().any(|it| services.contains(it)) {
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
    let is_near = |event: &MeshEvent| event.time_millis / 1_000 >= since - interval - 1;
    // A bad new endpoint fails at once.
    let is_old_endpoint = |it: &MeshEvent| it.action.starts_with("gained") && !is_near(it);
    let error = match figures.ranked_errors().first() {
        Some(&(error, _)) if !is_stalled => error,
        _ => "timeout",
    };
    let candidates = events
        .iter()
        .filter(|it| period.contains(&(it.time_millis / 1_000)) && !is_old_endpoint(it));
    let ranked = candidates.filter_map(|it| Some((effect(it, call, error)?, it)));
    let best = ranked.max_by_key(|(relevance, it)| (is_near(it), *relevance, it.time_millis));
    best.map(|(_, event)| event)
}

/// Returns how a change concerns a call, if it can have caused that error there.
fn effect(event: &MeshEvent, call: &Call, error: &str) -> Option<Relevance> {
    // A reason in parentheses stands for the absence of a policy.
    let mut policies = call.denying_policies.iter();
    let knows_policy = is_denial(error) && policies.any(|it| !it.starts_with('('));
    if knows_policy && event.kind.ends_with("Policy") {
        let is_denying = call.denying_policies.contains(&object_name(event));
        return (is_denying && can_cause(event, error)).then_some(Relevance::Named);
    }
    // A new route takes traffic, so it affects no call that still goes another way.
    let is_other_route = is_route(event)
        && event.action == "created"
        && error != "no_route"
        && !call.routes.contains(&object_name(event));
    if is_other_route || is_of_other_gateway(event, call) || !can_cause(event, error) {
        return None;
    }
    let namespaces = [&*call.client.namespace, &call.server.namespace];
    relevance(event, &call.services, &call.routes, &namespaces)
}

/// Returns whether a change configures gateways, and the call's client is not known to be one.
fn is_of_other_gateway(event: &MeshEvent, call: &Call) -> bool {
    let identity = &call.client_identity;
    match &*event.kind {
        _ if identity.is_empty() => false,
        "Gateway" => !is_proxy_of(&event.namespace, &event.name, identity),
        // These events do not name their Gateway, and no blame is better than a wrong one.
        "GatewayClass" | "GatewayParameters" | "ListenerSet" => true,
        _ => false,
    }
}

/// Returns whether a change of this kind can cause an error.
fn can_cause(event: &MeshEvent, error: &str) -> bool {
    let is_removal = matches!(&*event.action, "deleted" | "expired");
    match (&*event.kind, error) {
        // Without an Allow policy, the others may deny a client.
        ("AuthorizationPolicy", _) => error == "denied",
        ("FaultPolicy", "fault" | "timeout" | "cancelled")
        | ("RateLimitPolicy", "rate_limited")
        | (
            "JWTPolicy" | "BasicAuthPolicy" | "ExternalAuthPolicy",
            "denied" | "unauthenticated" | "auth_unavailable",
        ) => !is_removal,
        (
            "FaultPolicy" | "RateLimitPolicy" | "JWTPolicy" | "BasicAuthPolicy"
            | "ExternalAuthPolicy",
            _,
        ) => false,
        ("MeshSettings" | "Namespace", "denied" | "egress_denied" | "plaintext")
        | ("ExternalService", "egress_denied") => true,
        // Settings do not choose the server, nor change its response.
        ("MeshSettings" | "Namespace", _) if is_status(error) => false,
        _ => error != "fault" && !is_denial(error),
    }
}

fn is_route(event: &MeshEvent) -> bool {
    event.kind.ends_with("Route")
}

fn object_name(event: &MeshEvent) -> String {
    format!("{}/{}", event.namespace, event.name)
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

    /// Returns a call whose errors were first reported for the period from 1,000 to 1,010 s.
    fn failing_call(error: &str) -> Call {
        let row = TrafficRow {
            flow: Some(Flow {
                service: "shop/api:80".to_owned(),
                route: "shop/used#0".to_owned(),
                error: error.to_owned(),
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
        calls(&[row]).remove(0)
    }

    fn check(events: &[(i64, &str, &str)], expected: Option<&str>) {
        let event = |&(time, name, service): &(i64, &str, &str)| MeshEvent {
            time_millis: time * 1_000,
            name: name.to_owned(),
            services: service.split_whitespace().map(str::to_owned).collect(),
            is_mesh_wide: service.is_empty(),
            ..MeshEvent::default()
        };
        let events: Vec<_> = events.iter().map(event).collect();
        let found = cause(&failing_call("no_backend"), &events, 10, 1_100);
        assert_eq!(found.map(|it| &*it.name), expected);
    }

    #[test]
    fn a_change_is_blamed_only_if_it_can_cause_that_error_on_that_call() {
        let cases = [
            ("HTTPRoute used created", "HTTP 502", true),
            ("HTTPRoute other created", "HTTP 502", false),
            ("HTTPRoute other deleted", "HTTP 502", true),
            ("HTTPRoute other created", "no_route", true),
            ("HTTPRoute used created", "denied", false),
            ("HTTPRoute used created", "fault", false),
            ("AuthorizationPolicy denying created", "denied", true),
            ("AuthorizationPolicy other created", "denied", false),
            ("AuthorizationPolicy other created", "HTTP 502", false),
            ("FaultPolicy other created", "fault", true),
            ("FaultPolicy other deleted", "fault", false),
            ("FaultPolicy other created", "no_endpoint", false),
            ("Deployment api lost", "no_endpoint", true),
            ("Deployment api gained", "fault", false),
            ("MeshSettings default changed", "HTTP 500", false),
            ("Gateway edge changed", "HTTP 500", true),
            ("Gateway other changed", "HTTP 500", false),
        ];
        for (change, error, expected) in cases {
            let words: Vec<&str> = change.split(' ').collect();
            let event = MeshEvent {
                time_millis: 1_005_000,
                kind: words[0].to_owned(),
                namespace: "shop".to_owned(),
                name: words[1].to_owned(),
                action: words[2].to_owned(),
                services: vec!["shop/api".to_owned()],
                ..MeshEvent::default()
            };
            let mut call = failing_call(error);
            call.denying_policies.insert("shop/denying".to_owned());
            call.client_identity = "spiffe://mesh.test/ns/shop/sa/edge-maille".to_owned();
            let is_blamed = cause(&call, &[event], 10, 1_100).is_some();
            assert_eq!(is_blamed, expected, "{change}, {error}");
        }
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
