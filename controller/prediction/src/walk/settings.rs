//! The timeouts, retries and circuit breakers of a route, each with the object that sets it.

use proxy_rules::snapshot::{Cluster, Forward};

use super::trace::Branch;
use super::{Sender, Walk};
use crate::cause::Cause;
use controller_model::kinds::route::http::Rule;
use controller_model::kinds::traffic_policy::TrafficPolicySpec;
use controller_model::{Kind, Mesh, Name};

/// Returns a field of a port's `TrafficPolicy` if that sets it, and otherwise the mesh's default.
fn inherited(
    mesh: &Mesh,
    port: Option<&(Name, u16)>,
    field: &str,
    is_set: fn(&TrafficPolicySpec) -> bool,
) -> Cause {
    let policy = port.and_then(|(service, port)| mesh.traffic_policy(service, *port));
    match policy.filter(|(_, spec)| is_set(spec)) {
        Some((name, _)) => Cause::new(Kind::TrafficPolicy, name).at(field),
        None => Cause::settings(&format!("defaults.{field}")),
    }
}

fn http_rule<'a>(mesh: &'a Mesh, rule: &Cause) -> Option<&'a Rule> {
    let key = rule
        .object
        .as_ref()
        .filter(|it| it.kind() == Kind::HttpRoute)?;
    mesh.http_routes()
        .get(&key.name)?
        .object
        .spec
        .rules
        .get(rule.number?)
}

impl Walk<'_, '_> {
    /// Lists the timeouts and retries of a rule. `port` is the one whose `TrafficPolicy` applies.
    pub(super) fn list_settings(
        &mut self,
        branch: &mut Branch,
        sender: &Sender,
        (forward, rule): (&Forward, &Cause),
        port: Option<&(Name, u16)>,
    ) {
        let (mesh, retry) = (&*sender.mesh, &forward.retry);
        let written = http_rule(mesh, rule);
        let timeouts = written.and_then(|it| it.timeouts).unwrap_or_default();
        let of_retries = || inherited(mesh, port, "retries", |it| it.retries.is_some());
        let mut lines = Vec::new();
        if let Some(timeout) = forward.timeout {
            let cause = match timeouts.request {
                Some(_) => rule.at("timeouts.request"),
                None => inherited(mesh, port, "timeout", |it| it.timeout.is_some()),
            };
            lines.push((
                "timeout",
                cause,
                format!("{timeout:?}; a slower request gets 504 timeout"),
            ));
        }
        if let Some(timeout) = retry.per_try_timeout {
            let cause = match timeouts.backend_request {
                Some(_) => rule.at("timeouts.backendRequest"),
                None => of_retries().at("perTryTimeout"),
            };
            lines.push((
                "timeout",
                cause,
                format!("{timeout:?} for each attempt, then 504 timeout"),
            ));
        }
        if !retry.safe_only && retry.max_retries > 0 {
            let is_own = written.is_some_and(|it| it.retry.is_some());
            let cause = if is_own {
                rule.at("retry")
            } else {
                of_retries()
            };
            let names =
                serde_json::to_value(retry.on).and_then(serde_json::from_value::<Vec<String>>);
            let names = names
                .unwrap_or_default()
                .into_iter()
                .filter(|it| it != "retriable-status-codes");
            let on =
                Vec::from_iter(names.chain(retry.statuses.iter().map(|it| it.as_str().to_owned())));
            let mut text = format!("up to {}, on {}", retry.max_retries, on.join(", "));
            let head = branch.head.as_ref();
            if retry.idempotent_only && head.is_some_and(|head| !head.method.is_idempotent()) {
                text += "; for this method, only if unprocessed or for a gRPC status";
            }
            lines.push(("retries", cause, text));
        }
        if lines.is_empty() {
            self.trace.step(
                branch,
                "timeout",
                &Cause::default(),
                "none, and no retry policy",
            );
        }
        for (topic, cause, text) in lines {
            if cause.object.as_ref().is_some_and(|it| {
                it.kind() == Kind::TrafficPolicy && self.is_hidden(&it.name.namespace)
            }) {
                continue;
            }
            self.trace.step(branch, topic, &cause, text);
            self.note_support(branch, sender.enforcer(), &cause);
        }
    }

    pub(super) fn list_breakers(
        &mut self,
        branch: &mut Branch,
        sender: &Sender,
        cluster: &Cluster,
    ) {
        let limits = [
            (cluster.limits.max_connections, "connections"),
            (cluster.limits.max_pending_requests, "pending requests"),
            (cluster.limits.max_requests, "requests"),
        ];
        let set = Vec::from_iter(
            limits
                .iter()
                .filter_map(|(limit, name)| Some(format!("{} {name}", (*limit)?))),
        );
        if !set.is_empty() && sender.client.proxy != controller_model::MeshMode::None {
            let port = (
                Name::new(&*cluster.namespace, &*cluster.service),
                cluster.port,
            );
            let cause = inherited(&sender.mesh, Some(&port), "limits", |it| {
                it.limits.is_some()
            });
            let text = format!("{} at once; more get 503 overloaded", set.join(", "));
            self.trace.step(branch, "limit", &cause, text);
            self.note_support(branch, sender.enforcer(), &cause);
        }
    }
}
