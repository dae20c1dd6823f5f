//! The routes of a Server. A request needs a route, and the authorization of either the most
//! specific one or the Server.

use std::collections::BTreeMap;

use cli_core::util::json::ValueExt;
use serde_json::Value;

use super::authorizations::{Grants, deny_namespace};
use super::call_set::{CallSet, intersect_unions, without_subsets};
use super::context::PolicyContext;
use super::matches::{MatchOrder, RankedMatch, parents_of_kind, read_matches};
use crate::source::{POLICY_GROUP, SourceId, SourceObject};

#[derive(Debug)]
pub(super) struct ServerRoute<'a> {
    object: &'a SourceObject,
    /// `None` if the route is invalid, so that it may take any request.
    matches: Option<Vec<RankedMatch<'a>>>,
}

/// Returns the routes of each Server.
pub(super) fn read<'a>(
    context: &mut PolicyContext<'a>,
) -> BTreeMap<&'a SourceId, Vec<ServerRoute<'a>>> {
    let (input, mut routes) = (context.input, BTreeMap::<_, Vec<_>>::new());
    for object in input.objects() {
        let parents = parents_of_kind(object, "Server");
        for parent in &parents {
            context.migration.list(&object.id);
            let matches = parents.iter().try_for_each(|it| check_parent(object, it));
            let matches = matches.and_then(|()| read_matches(object));
            let name = parent["name"].text();
            let Some(server) = input.get(POLICY_GROUP, "Server", object.namespace(), name) else {
                match matches {
                    Ok(_) => context.report_missing(
                        &object.id,
                        "parentRefs",
                        &format!("the Server `{name}`"),
                    ),
                    Err(error) => deny_namespace(context, object, &error),
                }
                continue;
            };
            if let Err(error) = &matches {
                context.migration.refuse(
                    &object.id,
                    "spec",
                    format!("its Server's port is denied: {error}"),
                );
            }
            routes.entry(&server.id).or_default().push(ServerRoute {
                object,
                matches: matches.ok(),
            });
        }
    }
    routes
}

fn check_parent(route: &SourceObject, parent: &Value) -> Result<(), String> {
    let is_valid = matches!(route.id.kind.as_str(), "HTTPRoute" | "GRPCRoute")
        && parent["kind"] == "Server"
        && parent["group"].as_str().unwrap_or(&route.id.group) == POLICY_GROUP
        && parent
            .get("namespace")
            .is_none_or(|it| it == route.namespace())
        && parent.get("port").or(parent.get("sectionName")).is_none();
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "Linkerd does not attach it; use an HTTPRoute or a GRPCRoute, whose parent has only \
             `group: {POLICY_GROUP}`, `kind: Server` and `name`"
        )
    })
}

/// Returns the matches that apply to a Server with this `proxyProtocol`, if any route does.
pub(super) fn effective_matches<'a>(
    context: &mut PolicyContext<'_>,
    protocol: &str,
    routes: &[ServerRoute<'a>],
) -> Result<Option<Vec<RankedMatch<'a>>>, String> {
    let kind = match protocol {
        "unknown" | "HTTP/1" | "HTTP/2" => "HTTPRoute",
        "gRPC" => "GRPCRoute",
        "opaque" | "TLS" => "",
        _ => {
            return Err(format!(
                "`{protocol}` is not a `proxyProtocol`; use one such as `HTTP/1`"
            ));
        }
    };
    let mut found: Option<Vec<_>> = None;
    for ServerRoute { object, matches } in routes {
        let matches = matches
            .as_ref()
            .ok_or_else(|| format!("{} is refused; correct that", object.id))?;
        if object.id.kind == kind {
            found.get_or_insert_default().extend(matches.clone());
        } else {
            let message = format!(
                "it has no effect in either mesh on a Server whose `proxyProtocol` is {protocol}"
            );
            context.migration.differ(&object.id, "parentRefs", message);
        }
    }
    if kind == "HTTPRoute" && found.is_some() && routes.iter().any(|it| it.object.id.kind != kind) {
        return Err("its HTTPRoutes and GRPCRoutes conflict in Linkerd; keep one kind".to_owned());
    }
    Ok(found)
}

/// Returns the calls that the matches of a Server's routes admit in every version of Linkerd.
pub(super) fn admitted_calls(
    context: &mut PolicyContext<'_>,
    matches: &[RankedMatch<'_>],
    server_clients: &[CallSet],
    grants: &Grants<'_>,
) -> Result<Vec<CallSet>, String> {
    let [newer, older] =
        MatchOrder::ALL.map(|it| admitted_in_order(context, matches, server_clients, grants, it));
    intersect_unions(newer?, &older?)
}

fn admitted_in_order(
    context: &mut PolicyContext<'_>,
    matches: &[RankedMatch<'_>],
    server_clients: &[CallSet],
    grants: &Grants<'_>,
    order: MatchOrder,
) -> Result<Vec<CallSet>, String> {
    let clients_of = |found: &RankedMatch<'_>| {
        let own = grants.get(&found.route.id).into_iter().flatten();
        Vec::from_iter(server_clients.iter().chain(own).cloned())
    };
    let mut admitted = Vec::new();
    for found in matches {
        let id = &found.route.id;
        if let Some(message) = refusal(found) {
            context.migration.refuse(id, "rules", message);
            continue;
        }
        let rivals = Vec::from_iter(
            matches
                .iter()
                .filter_map(|it| Some((it, it.takes_from(found, order)?))),
        );
        for client in clients_of(found) {
            let mut lost = Vec::new();
            for (rival, calls) in &rivals {
                if rival.has_filters || !client.is_within(&clients_of(rival)) {
                    lost.push(calls.clone());
                    if found.may_take(calls, rival) {
                        let message = format!(
                            "the requests that also match `{}` need the authorization of both \
                             routes, because Linkerd's choice depends on their age or its version; \
                             make one match more specific",
                            rival.route.name()
                        );
                        context.migration.differ(id, "matches", message);
                    }
                }
            }
            let calls = found
                .calls
                .intersect(&client)
                .map_or(Ok(Vec::new()), |it| it.minus(&lost))?;
            if calls.iter().any(CallSet::excludes_requests) {
                let message = "its clients are also denied other spellings of what a more \
                    specific route takes, such as `/Admin` for `/admin` or HEAD for GET";
                context.migration.differ(id, "matches", message);
            }
            admitted.extend(calls);
        }
        if found.route.spec()["hostnames"].items().next().is_some() {
            context.migration.differ(
                id,
                "hostnames",
                "Maille also matches these hosts in another letter case; make sure \
                 that the application ignores the case too",
            );
        }
    }
    Ok(without_subsets(admitted))
}

fn refusal(found: &RankedMatch<'_>) -> Option<String> {
    if found.has_filters {
        let message = "the requests of a rule with filters are denied, because servers run none; \
            move the filters to a route of the Service";
        return Some(message.to_owned());
    }
    let condition = found.inexpressible.as_ref()?;
    Some(format!(
        "a policy cannot match {condition}, so this match admits nothing, and other routes may \
         lose similar requests; use exact values or a path prefix"
    ))
}
