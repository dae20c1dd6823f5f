//! Translation of Kubernetes `Ingress` objects into Gateway API routes and Maille's policies, with
//! the behaviour of ingress-nginx. Pure. The controller serves the result, and the CLI prints it.
//!
//! `source` parses an Ingress, and `settings` its annotations. `hosts` merges the paths of all
//! Ingresses by host, and `paths` orders them. `authorizers` finds the server of each `auth-url`
//! among those paths. `rules`, `routes`, `listeners` and `backends` build the manifests.
//!
//! A refused Ingress keeps its paths, whose requests get 500. Otherwise a shorter path of another
//! Ingress could serve them without the refused one's authentication. `blocks` extends those paths
//! to every request that the Ingress would have matched.
//!
//! `export` fits the objects to Gateway API's standard CRDs. `related` finds the Ingresses that one
//! change concerns.

mod class;
mod findings;
mod syntax;
mod source;
mod matcher;
mod context;
mod response;
mod annotations;
mod settings;
mod paths;
mod blocks;
mod manifest;
mod member;
mod hosts;
mod lookup;
mod authorizers;
mod listeners;
mod backends;
mod rules;
mod routes;
mod export;
mod related;

use serde_json::Value;

pub use blocks::widen_regex;
pub use class::{CONTROLLER_NAME, ClassMatch, class_name, class_of, gateway_of};
pub use context::{Environment, OtherRoute, Reference, ServiceLookup};
pub use export::for_standard_crds;
pub use findings::{Finding, PROTECTION_GAP, Severity};
pub use related::IngressLinks;
pub use source::Input;

use context::Context;
use findings::Findings;
use hosts::Hosts;
use manifest::GatewayTarget;
use member::{Member, MemberStatus};
use source::Source;

/// The size of the objects of one Ingress. The controller commits them in one write of up to 8 MiB,
/// together with those of others.
const MAX_BYTES: usize = 2 << 20;

/// The result for one Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Translation {
    /// The reasons for a refusal, the differences from ingress-nginx, and notes, in that order.
    pub findings: Vec<Finding>,
    /// The manifests. Those of a refused Ingress reach no backend.
    pub objects: Vec<Value>,
    /// Whether the manifests lack a port, because a Service is [`ServiceLookup::Unknown`].
    pub lacks_services: bool,
}

impl Translation {
    /// Returns the highest severity of the findings.
    pub fn severity(&self) -> Severity {
        let first = self.findings.first();
        first.map_or(Severity::Note, |finding| finding.severity)
    }

    fn append(&mut self, other: Self) {
        self.findings.extend(other.findings);
        self.findings
            .sort_by_key(|it| std::cmp::Reverse(it.severity));
        self.objects.extend(other.objects);
        self.lacks_services |= other.lacks_services;
    }
}

/// Translates all Ingresses of one Gateway, and returns their results in the same order. `gateway`
/// is its manifest, in which `spec` is optional.
///
/// If several Ingresses have the same host and path, the oldest wins.
pub fn translate(
    gateway: &Value,
    inputs: &[Input<'_>],
    environment: &dyn Environment,
) -> Vec<Translation> {
    let gateway = &GatewayTarget::read(gateway);
    let mut sources = Vec::new();
    for (position, input) in inputs.iter().enumerate() {
        let mut source = Source::read(input);
        let solver = source.split_solver();
        sources.extend([source].into_iter().chain(solver).map(|it| (position, it)));
    }
    sources.sort_by(|(_, one), (_, other)| one.age().cmp(&other.age()));
    let (positions, sources): (Vec<usize>, Vec<Source>) = sources.into_iter().unzip();
    let context = Context::new(environment, gateway.name(), &sources);
    let read = |source| Member::read(source, &context);
    let mut members: Vec<Member<'_>> = sources.iter().map(read).collect();
    member::spread_refusals(&mut members, &context);
    // Each round demotes an Ingress, and one with the lowest status has no objects.
    let translations = loop {
        let mut findings: Vec<Findings> = members.iter().map(|it| it.findings.clone()).collect();
        let hosts = Hosts::merge(&members, &context, &mut findings);
        if authorizers::bind_all(gateway, &hosts, &mut members, &context, &mut findings).is_break()
        {
            continue;
        }
        let translations = generate(gateway, &hosts, &members, &context, findings);
        let mut is_valid = true;
        for (member, translation) in members.iter_mut().zip(&translations) {
            if let Err((kind, error)) = validate(&translation.objects, environment) {
                member.demote(kind, error);
                is_valid = false;
            } else if member.status == MemberStatus::Served
                && translation.severity() == Severity::Refusal
            {
                member.status = MemberStatus::Blocked;
                is_valid = false;
            }
        }
        if is_valid {
            break translations;
        }
    };
    let mut results = vec![Translation::default(); inputs.len()];
    for (position, translation) in positions.into_iter().zip(translations) {
        results[position].append(translation);
    }
    results
}

/// Returns the ConfigMap in `namespace` that the `custom-headers` of an Ingress or a class names.
pub fn header_config_map<'a>(object: &'a Value, namespace: &str) -> Option<&'a str> {
    let key = format!("{}custom-headers", annotations::PREFIX);
    syntax::local_name(
        object["metadata"]["annotations"][key].as_str()?.trim(),
        namespace,
    )
}

/// Returns the kind of the first invalid object, which is empty if all are to blame, and the error.
fn validate<'a>(
    objects: &'a [Value],
    environment: &dyn Environment,
) -> Result<(), (&'a str, String)> {
    let bytes: usize = objects.iter().map(|object| object.to_string().len()).sum();
    if bytes > MAX_BYTES {
        let error = format!("its objects exceed {MAX_BYTES} bytes; split the Ingress");
        return Err(("", error));
    }
    objects.iter().try_for_each(|object| {
        let kind = object["kind"].as_str().unwrap_or_default();
        environment.validate(object).map_err(|error| (kind, error))
    })
}

fn generate(
    gateway: &GatewayTarget,
    hosts: &Hosts,
    members: &[Member<'_>],
    context: &Context<'_>,
    mut findings: Vec<Findings>,
) -> Vec<Translation> {
    let mut objects = vec![Vec::new(); members.len()];
    let listeners = listeners::generate(gateway, hosts, members, &mut objects, &mut findings);
    routes::generate(hosts, members, &listeners, context, &mut objects);
    backends::generate(hosts, members, context, &mut objects, &mut findings);
    let translation = |(findings, objects): (Findings, _)| Translation {
        lacks_services: findings.lacks_services,
        findings: findings.into_sorted(),
        objects,
    };
    findings.into_iter().zip(objects).map(translation).collect()
}

#[cfg(test)]
mod tests;
