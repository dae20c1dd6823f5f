//! Detection of the gateways' HTTP and TLS settings that cannot work.

use std::collections::BTreeSet;

use regex::Regex;
use xds_api::re2;

use super::gateways::name_of;
use controller_model::gateway::{ListenerProtocol, resolve, rule_policies};
use controller_model::kinds::http_policy::RegexRewrite;
use controller_model::kinds::route::http::{Filter, PathMatch, PathMatchType, Rule};
use controller_model::policies::policy_attachment::target_key;
use controller_model::{AnyObject, Kind, Mesh, Name};

fn certificate_headers(object: &AnyObject) -> Option<String> {
    let is_set = matches!(object, AnyObject::HttpPolicy(it) if it.spec.sends_certificate_headers());
    is_set.then(|| "spec.clientCertificateHeaders".to_owned())
}

fn certificate_condition(object: &AnyObject) -> Option<String> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let mut rules = policy.spec.rules.iter().enumerate();
    rules.find_map(|(rule_index, rule)| {
        let index = rule
            .from
            .iter()
            .position(|it| it.client_certificate.is_some())?;
        Some(format!(
            "spec.rules[{rule_index}].from[{index}].clientCertificate"
        ))
    })
}

/// Returns the Gateways that apply a policy.
fn gateways(mesh: &Mesh, object: &AnyObject) -> BTreeSet<Name> {
    let name = name_of(object);
    let target = match object {
        AnyObject::AuthorizationPolicy(policy) => policy.spec.target_ref.as_ref(),
        _ => object.attached_target(),
    };
    match target.map(|target| target_key(&name, target)) {
        Some(key) if key.kind() == Kind::Gateway => BTreeSet::from([key.name]),
        Some(route) => mesh.gateways_of(&route),
        None => BTreeSet::new(),
    }
}

/// Returns the field path and a warning if an object uses client certificates, but none of its
/// Gateways asks for one.
pub(super) fn unverified_certificate(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let path = certificate_condition(object).or_else(|| certificate_headers(object))?;
    let names = gateways(mesh, object);
    let mut resolved = names.iter().filter_map(|it| resolve(mesh, it)).peekable();
    let text = "no port of the Gateway asks for a client certificate; set its `spec.tls.frontend`";
    (resolved.peek().is_some() && !resolved.any(|it| it.validates_clients()))
        .then(|| (path, text.to_owned()))
}

/// Returns the field path and a warning if a Gateway validates clients on a port without HTTPS.
pub(super) fn unused_validation(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::Gateway(gateway) = object else {
        return None;
    };
    let frontend = gateway.spec.tls.frontend.as_ref()?;
    let listeners = resolve(mesh, &name_of(object))?.listeners.into_iter();
    let https = listeners.filter(|it| it.protocol == Some(ListenerProtocol::Https));
    let ports: BTreeSet<u16> = https.map(|listener| listener.port).collect();
    let subject = match frontend
        .per_port
        .iter()
        .find(|it| !ports.contains(&it.port))
    {
        Some(unused) => format!("port {}", unused.port),
        None if ports.is_empty() => "the Gateway".to_owned(),
        None => return None,
    };
    let text = format!("{subject} has no HTTPS listener, and no other validates its clients");
    Some(("spec.tls.frontend".to_owned(), text))
}

/// Returns the field path and a warning if an `HTTPPolicy` does not suit its route.
pub(super) fn ineffective_http_policy(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::HttpPolicy(policy) = object else {
        return None;
    };
    let target = &policy.spec.target_ref;
    let route = target_key(&name_of(object), target);
    let parents = mesh.parents_of(&route);
    if !parents.is_empty() && !parents.iter().any(|it| it.kind.has_listeners()) {
        let text = format!(
            "only gateways apply an HTTPPolicy, but {route} has no Gateway as a parent; add one"
        );
        return Some(("spec.targetRef".to_owned(), text));
    }
    let (rewrite, section) = (policy.spec.rewrite.as_ref()?, &target.section_name);
    let rules = mesh
        .http_routes()
        .get(&route.name)?
        .object
        .spec
        .rules
        .iter();
    let has_own_rewrite = |rule: &Rule| {
        let policies = rule_policies(mesh, &route, rule.name.as_deref()).http;
        policies
            .iter()
            .any(|(_, it)| it.target_ref.section_name.is_some() && it.rewrite.is_some())
    };
    let mut rules = rules.filter(|rule| match section {
        Some(_) => rule.name == *section,
        None => !has_own_rewrite(rule),
    });
    let text = rules.find_map(|rule| rewrite_problem(rewrite, rule))?;
    Some((
        "spec.rewrite".to_owned(),
        format!("a rule of {route} {text}"),
    ))
}

fn rewrite_problem(rewrite: &RegexRewrite, rule: &Rule) -> Option<String> {
    let rewrites_path = |it: &Filter| matches!(it, Filter::UrlRewrite { url_rewrite } if url_rewrite.path.is_some());
    if rule.filters.iter().any(rewrites_path) {
        return Some("also rewrites the path with a filter; remove one of the two".to_owned());
    }
    let group = rewrite.groups().flatten().max()?;
    let has_group = |path: &PathMatch| {
        path.match_type == PathMatchType::RegularExpression
            && Regex::new(&re2::translate(&path.value)).is_ok_and(|it| it.captures_len() > group)
    };
    let mut paths = rule.matches.iter().map(|it| it.path.as_ref());
    let is_complete = rewrite.pattern.is_some()
        || rule.backend_refs.is_empty()
        || (!rule.matches.is_empty() && paths.all(|it| it.is_some_and(has_group)));
    (!is_complete).then(|| {
        format!("matches paths without a group {group}, so `${group}` is empty; set `pattern`")
    })
}
