//! What a change does to the flows of the traffic statistics.

mod clients;
mod flows;
mod scope;

use std::collections::{BTreeMap, HashMap};

use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::maille::v1::{FlowChange, Outcome, TrafficImpact, TrafficRequest, TrafficResponse};

use crate::client::Client;
use crate::configs::Configs;
use crate::probe::Probe;
use crate::tokens::Verifications;
use crate::walk::{self, Context, Trace};
use controller_model::{Mesh, Name};
use flows::{Replay, Replays};

/// The limit on the flows in a response.
const MAX_CHANGES: usize = 1_000;
/// Smaller differences of a share are rounding errors.
const MIN_SHARE: f64 = 1e-9;

/// Builds the query for at least the flows that a change may affect, which [`impact`] evaluates.
/// Returns `None` if there can be none.
pub fn traffic_request(meshes: [&Mesh; 2], window_seconds: u32) -> Option<TrafficRequest> {
    let any_of = match scope::affected_parties(meshes) {
        Some(selectors) if selectors.is_empty() => return None,
        Some(selectors) => selectors,
        None => Vec::new(),
    };
    let dimensions = [
        Dimension::Security,
        Dimension::Service,
        Dimension::Route,
        Dimension::Operation,
        Dimension::Authorization,
    ];
    Some(TrafficRequest {
        window_seconds,
        any_of,
        perspective: Perspective::NativeClient.into(),
        clients: Granularity::Owner.into(),
        servers: Granularity::Owner.into(),
        group_by: dimensions.map(Into::into).into(),
        ..TrafficRequest::default()
    })
}

/// Evaluates each flow before and after a change.
pub fn impact(
    [before, after]: [&Mesh; 2],
    context: &Context<'_>,
    traffic: &TrafficResponse,
) -> TrafficImpact {
    let mut configs = [Configs::new(before), Configs::new(after)];
    let (mut replays, mut changed_gateways) =
        (Replays::new(before, after), HashMap::<Name, bool>::new());
    let (mut changes, mut evaluated, mut skipped, mut assumed) = (Vec::new(), 0, 0, 0);
    for (flow, rate) in replays.merge(&traffic.rows) {
        let change = match replays.of(&flow) {
            None => {
                skipped += 1;
                continue;
            }
            Some(Replay::Unrouted(gateway)) => {
                let compare = |name: &Name| {
                    configs[0].gateway_resources(name) != configs[1].gateway_resources(name)
                };
                let is_changed = *changed_gateways.entry(gateway).or_insert_with_key(compare);
                is_changed.then(|| FlowChange {
                    share: 1.0,
                    text: "the Gateway changes, and the flow has no route that would tell its host"
                        .to_owned(),
                    ..FlowChange::default()
                })
            }
            Some(Replay::Probes(client, probes)) => {
                let mut run = |valid: &Verifications| {
                    configs
                        .each_mut()
                        .map(|it| replay(it, context, &client, &probes, valid))
                };
                let [old, new] = run(&Verifications::default());
                let valid = old.required_tokens.unchanged_in(&new.required_tokens);
                match compare(&old, &new) {
                    Some(change) if change.after() == Outcome::Unknown && !valid.is_empty() => {
                        assumed += 1;
                        let [old, new] = run(&valid);
                        compare(&old, &new)
                    }
                    change => change,
                }
            }
        };
        evaluated += 1;
        changes.extend(change.map(|change| FlowChange {
            is_client_stopped: replays.is_client_stopped(&flow),
            flow: Some(flow),
            rate,
            ..change
        }));
    }
    changes.sort_by(|left, right| right.rate.total_cmp(&left.rate));
    let omitted = changes.len().saturating_sub(MAX_CHANGES);
    changes.truncate(MAX_CHANGES);
    let mut notes = Vec::from_iter((skipped > 0).then(|| {
        format!(
            "{skipped} flows were not evaluated: their client or server is hidden or unnamed, or their server is gone"
        )
    }));
    notes.extend((assumed > 0).then(|| {
        let flows = if assumed == 1 { "flow" } else { "flows" };
        format!(
            "valid tokens are assumed for {assumed} {flows}, because an unchanged verification already requires them"
        )
    }));
    if traffic.has_hidden_paths {
        notes.push("paths count as unknown, because they need the permission to tap".to_owned());
    }
    let silent = traffic.silent_controllers.iter();
    notes.extend(silent.map(|name| format!("{name} did not respond, so its flows may be missing")));
    let restarted = traffic.restarted_controllers.iter();
    notes.extend(
        restarted.map(|name| {
            format!("{name} started within the window, so earlier flows may be missing")
        }),
    );
    TrafficImpact {
        window_seconds: traffic.window_seconds,
        flows: evaluated,
        changes,
        omitted: omitted.try_into().unwrap_or(u32::MAX),
        notes,
    }
}

/// Follows a flow, whose tokens are assumed to pass some verifications.
fn replay(
    configs: &mut Configs<'_>,
    context: &Context<'_>,
    client: &Client,
    probes: &[Probe],
    assumed_valid: &Verifications,
) -> Trace {
    let traces = probes.iter().map(|probe| {
        let probe = Probe {
            assumed_valid: assumed_valid.clone(),
            ..probe.clone()
        };
        // A change cannot remove a Gateway, but it can give it to another controller.
        walk::run(configs, context, client, probe).unwrap_or_default()
    });
    combine(traces.collect())
}

/// Joins the traces of the hosts that a flow may have.
fn combine(mut traces: Vec<Trace>) -> Trace {
    if traces.len() == 1 {
        return traces.remove(0);
    }
    let mut all = Trace::default();
    for (number, mut trace) in traces.into_iter().enumerate() {
        for result in &mut trace.results {
            result.conditions.push(format!("it has host {number}"));
        }
        all.results.append(&mut trace.results);
        all.undecided.append(&mut trace.undecided);
        all.required_tokens.append(trace.required_tokens);
    }
    all
}

/// Returns the share of each outcome, or `None` if they depend on something unknown.
fn shares(trace: &Trace) -> Option<BTreeMap<Outcome, f64>> {
    let mut shares = BTreeMap::new();
    match trace.outcome() {
        Outcome::Unknown => return None,
        Outcome::Mixed => {
            for result in &trace.results {
                *shares.entry(result.outcome()).or_default() += result.share;
            }
        }
        outcome => drop(shares.insert(outcome, 1.0)),
    }
    Some(shares)
}

/// Returns whether two undecided traces have the same outcomes under the same conditions.
fn is_equivalent(old: &Trace, new: &Trace) -> bool {
    let mut balance = BTreeMap::<(&[String], Outcome), f64>::new();
    for (trace, sign) in [(old, -1.0), (new, 1.0)] {
        for result in &trace.results {
            *balance
                .entry((&result.conditions, result.outcome()))
                .or_default() += sign * result.share;
        }
    }
    old.undecided == new.undecided && balance.values().all(|it| it.abs() < MIN_SHARE)
}

fn compare(old: &Trace, new: &Trace) -> Option<FlowChange> {
    let (after, share) = match (shares(old), shares(new)) {
        (Some(old), Some(new)) => {
            let gains = new
                .into_iter()
                .map(|(outcome, share)| (outcome, share - old.get(&outcome).unwrap_or(&0.0)));
            let gains = gains.filter(|(_, gain)| *gain > MIN_SHARE);
            // A loss matters more than a gain.
            gains.min_by_key(|(outcome, _)| *outcome == Outcome::Allow)?
        }
        (None, Some(_)) if new.outcome() != Outcome::Mixed => (new.outcome(), 1.0),
        (None, None) if is_equivalent(old, new) => return None,
        _ => (Outcome::Unknown, 1.0),
    };
    // An allowed flow has no cause of its own, so the one that no longer applies is named.
    let (trace, other) = if after == Outcome::Allow {
        (old, new)
    } else {
        (new, old)
    };
    let causes = trace
        .results
        .iter()
        .filter(|it| it.outcome() != Outcome::Allow);
    let is_known = |object: &str| {
        other
            .results
            .iter()
            .any(|it| it.object == object && it.outcome() != Outcome::Allow)
    };
    let cause = causes
        .min_by_key(|it| (it.outcome() != after, is_known(&it.object)))
        .cloned()
        .unwrap_or_default();
    let text = match cause
        .conditions
        .last()
        .filter(|_| after == Outcome::Unknown)
    {
        Some(condition) if !cause.object.is_empty() && condition.starts_with(&cause.object) => {
            "it depends on what the statistics do not keep".to_owned()
        }
        Some(condition) => format!("it depends on whether {condition}"),
        None if after == Outcome::Allow => format!("no longer: {}", cause.text),
        None => cause.text,
    };
    Some(FlowChange {
        before: old.outcome().into(),
        after: after.into(),
        share,
        object: cause.object,
        rule: cause.rule,
        text,
        ..FlowChange::default()
    })
}
