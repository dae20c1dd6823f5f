//! Translates ServiceProfiles and TrafficSplits. Linkerd stores a split in its Service's profile,
//! so both yield one route table.

use std::collections::BTreeMap;

use cli_core::util::json::ValueExt;
use controller_model::Kind;
use serde_json::{Value, json};

use super::annotations::{Translated, retry_all_methods, untranslatable};
use super::context::{ServiceName, TrafficContext, maille_parent, service_ref};
use super::profile_rules::ProfileSpec;
use super::split::{self, SplitBackend};
use crate::output::manifest;
use crate::source::{PROFILE_GROUP, SPLIT_GROUP, SourceId, SourceObject};

/// Gateway API's limits for one route.
const MAX_RULES: usize = 16;
const MAX_MATCHES: usize = 128;

/// The routing of one Service for the clients of one namespace, or of all if that is its own.
#[derive(Default)]
struct RouteTable<'a> {
    /// The profile, the split, or both in this order.
    sources: Vec<&'a SourceId>,
    rules: Vec<Value>,
    backends: Vec<SplitBackend<'a>>,
    budget: Option<Value>,
}

type RouteTables<'a> = BTreeMap<(ServiceName<'a>, &'a str), RouteTable<'a>>;

pub(super) fn translate(context: &mut TrafficContext<'_>) {
    let (input, mut tables) = (context.input, RouteTables::new());
    for profile in input.of_kind(PROFILE_GROUP, "ServiceProfile") {
        let result = add_profile(context, profile, &mut tables);
        context.record(&profile.id, result);
    }
    for split in input.of_kind(SPLIT_GROUP, "TrafficSplit") {
        let result = add_split(context, split, &mut tables);
        context.record(&split.id, result);
    }
    for ((service, _), table) in tables {
        if let Err(error) = table.emit(context, service) {
            for source in table.sources {
                context
                    .migration
                    .refuse(source, &error.subject, &error.message);
            }
        }
    }
}

fn add_profile<'a>(
    context: &mut TrafficContext<'a>,
    profile: &'a SourceObject,
    tables: &mut RouteTables<'a>,
) -> Translated {
    let (id, spec) = (&profile.id, ProfileSpec::read(profile)?);
    let settings = &context.input.settings;
    let suffix = format!(".svc.{}", settings.cluster_domain);
    let is_local = settings.values.is_null() || id.name.ends_with(&suffix);
    let Some(service) = split::service_of_host(&id.name).filter(|_| is_local) else {
        let message = format!(
            "is not `<service>.<namespace>{suffix}`, so it gets no route; for an external host, \
             write an ExternalService"
        );
        context.migration.differ(id, "metadata.name", message);
        return Ok(());
    };
    if context.input.is_linkerd_namespace(service.0) {
        context.migration.note(
            id,
            "metadata.name",
            "is a part of Linkerd, and needs no route",
        );
        return Ok(());
    }
    let backends = split::of_profile(profile)?;
    if profile.spec()["routes"][0].is_null() && !split::is_active(&backends) {
        return Ok(());
    }
    let key = (service, profile.namespace());
    context.profiles.insert(key, id);
    let rules = spec.rules(id, context.migration)?;
    let table = RouteTable {
        sources: vec![id],
        rules,
        backends,
        budget: spec.budget(),
    };
    tables.insert(key, table);
    Ok(())
}

fn add_split<'a>(
    context: &mut TrafficContext<'a>,
    split: &'a SourceObject,
    tables: &mut RouteTables<'a>,
) -> Translated {
    let backends = split::of_traffic_split(split)?;
    let key = (
        (split.namespace(), split.spec()["service"].text()),
        split.namespace(),
    );
    let table = tables.entry(key).or_default();
    if let Some(other) = table.sources.iter().find(|it| it.group == SPLIT_GROUP) {
        return Err(untranslatable(
            "spec.service",
            format!("{other} splits it too; delete one"),
        ));
    }
    if split::is_active(&backends) {
        context.profiles.entry(key).or_insert(&split.id);
    }
    if context.input.is_complete && table.backends.is_empty() {
        let message = "Maille applies the split, but Linkerd 2.12 and later do not: linkerd-smi \
                       has not copied it to a ServiceProfile";
        context.migration.differ(&split.id, "spec", message);
    }
    table.sources.push(&split.id);
    table.backends = backends;
    if split
        .annotation("failover.linkerd.io/primary-service")
        .is_some()
        || split.manifest["metadata"]["labels"]["failover.linkerd.io/controlled-by"].is_string()
    {
        let message = "the weights stay as they are now; use `failover` in a TrafficPolicy";
        context
            .migration
            .differ(&split.id, "failover.linkerd.io", message);
    }
    context.report_owner(split);
    Ok(())
}

impl RouteTable<'_> {
    fn emit(&self, context: &mut TrafficContext<'_>, service: ServiceName<'_>) -> Translated {
        let (Some(first), Some(last)) = (self.sources.first(), self.sources.last()) else {
            return Ok(());
        };
        let (namespace, is_split) = (first.namespace.as_str(), split::is_active(&self.backends));
        let mut routes = Vec::new();
        for port in context.ports(first, service) {
            let is_opaque = context.is_opaque(service, port);
            let (kind, mut rules) = if is_opaque {
                (Kind::TcpRoute, Vec::new())
            } else {
                (Kind::HttpRoute, self.rules.clone())
            };
            let backends = if is_split {
                split::backend_refs(&self.backends, port, namespace)
            } else if rules.is_empty() {
                continue;
            } else {
                json!([service_ref(service, Some(port), namespace)])
            };
            context.check_backends(last, kind, service, &backends)?;
            // A profile forwards unmatched requests. This rule is in the first route, so that
            // no request gets 404 while the others are being created.
            rules.insert(0, json!({}));
            for rule in &mut rules {
                rule["backendRefs"] = backends.clone();
                context.fit_to_crd(first, rule);
            }
            let parent = maille_parent(service, Some(port), namespace);
            for (index, rules) in pack(rules).into_iter().enumerate() {
                let name = route_name(service, namespace, port, index);
                let spec = json!({"parentRefs": [parent], "rules": rules});
                let mut route = manifest(kind, namespace, &name, spec);
                if rules.iter().any(|rule| rule.get("retry").is_some()) {
                    retry_all_methods(&mut route);
                }
                routes.push(route);
            }
        }
        if !self.rules.is_empty() && routes.iter().all(|it| it["kind"] != "HTTPRoute") {
            context.migration.differ(
                first,
                "spec.routes",
                "are dropped: the Service has no HTTP port",
            );
        }
        let budget = self.budget.as_ref().filter(|_| !routes.is_empty());
        context.emit(first, routes)?;
        let Some(budget) = budget else { return Ok(()) };
        if is_split || namespace != service.0 {
            let message = "is not translated; set `retries.budget` in each backend's TrafficPolicy";
            context.migration.differ(first, "retryBudget", message);
            return Ok(());
        }
        // Only the rules retry. The policy's own attempts would apply to the other routes too.
        context.emit_policy(
            first,
            service,
            json!({"retries": {"attempts": 0, "budget": budget}}),
        )
    }
}

fn route_name(service: ServiceName<'_>, namespace: &str, port: u16, index: usize) -> String {
    let mut name = format!("{}-profile-{port}", service.1);
    if service.0 != namespace {
        name = format!("{}-{name}", service.0);
    }
    if index > 0 {
        name = format!("{name}-{}", index + 1);
    }
    name
}

/// Distributes rules over as many routes as Gateway API's limits require.
fn pack(rules: Vec<Value>) -> Vec<Vec<Value>> {
    let matches = |rule: &Value| rule["matches"].items().count().max(1);
    let mut routes: Vec<Vec<Value>> = Vec::new();
    for rule in rules {
        let fits = |route: &[Value]| {
            route.len() < MAX_RULES
                && route.iter().chain([&rule]).map(matches).sum::<usize>() <= MAX_MATCHES
        };
        match routes.last_mut() {
            Some(route) if fits(route) => route.push(rule),
            _ => routes.push(vec![rule]),
        }
    }
    routes
}
