//! A model of the gateway, which routes a plaintext GET by the generated manifests.

use std::cell::RefCell;
use std::collections::HashMap;

use regex::Regex;

use super::*;

/// Returns the text of each group if an expression matches. Compiles each expression once.
pub(super) fn captures(expression: &str, text: &str) -> Option<Vec<String>> {
    thread_local!(static CACHE: RefCell<HashMap<String, Regex>> = RefCell::default());
    CACHE.with_borrow_mut(|cache| {
        let regex = cache.entry(expression.to_owned());
        let groups = regex
            .or_insert_with(|| Regex::new(expression).unwrap())
            .captures(text)?;
        let text = |group: Option<regex::Match<'_>>| group.map_or("", |it| it.as_str()).to_owned();
        Some(groups.iter().map(text).collect())
    })
}

fn is_full_match(expression: &Value, text: &str) -> bool {
    captures(&format!("^(?:{})$", expression.as_str().unwrap()), text).is_some()
}

fn precedence(condition: &Value, host: &str, path: &str) -> Option<(u8, usize)> {
    let headers = condition["headers"].as_array().into_iter().flatten();
    let mut headers = headers.map(|it| it["name"] == "host" && is_full_match(&it["value"], host));
    let value = condition["path"]["value"].as_str().unwrap();
    let (kind, is_match) = match condition["path"]["type"].as_str().unwrap() {
        "Exact" => (2, value == path),
        "RegularExpression" => (1, is_full_match(&condition["path"]["value"], path)),
        _ => (
            0,
            value == "/" || format!("{path}/").starts_with(&format!("{value}/")),
        ),
    };
    (is_match && headers.all(|it| it)).then_some((kind, value.len()))
}

/// Returns the Service that gets a request, `redirect`, `blocked` or `404`.
pub(super) fn route(translations: &[Translation], host: &str, path: &str) -> String {
    let mut candidates = Vec::new();
    let objects = translations.iter().flat_map(|it| &it.objects);
    for object in objects.clone().filter(|it| it["kind"] == "HTTPRoute") {
        let (route, name) = (&object["spec"], &object["metadata"]["name"]);
        let policy = objects
            .clone()
            .find(|it| it["kind"] == "HTTPPolicy" && it["spec"]["targetRef"]["name"] == *name);
        let status = policy.and_then(|it| it["spec"]["response"]["status"].as_u64());
        let group = match route["hostnames"][0].as_str() {
            None => 0,
            Some(name) if name == host => 2,
            Some(name) if name.strip_prefix('*').is_some_and(|it| host.ends_with(it)) => 1,
            Some(_) => continue,
        };
        for rule in route["rules"].as_array().unwrap() {
            let conditions = rule["matches"].as_array().unwrap();
            assert!(!conditions.is_empty(), "{rule} matches every request");
            let found = conditions
                .iter()
                .filter_map(|it| precedence(it, host, path));
            candidates.extend(found.map(|it| ((group, it), (rule, status))));
        }
    }
    // Of equal matches, `max_by_key` returns the last.
    let selected = candidates.into_iter().rev().max_by_key(|(key, _)| *key);
    let outcome = selected.map_or("404", |(_, (rule, status))| {
        match rule["backendRefs"][0]["name"].as_str() {
            Some(service) => service,
            None if status == Some(404) => "404",
            None if status.is_none() && rule["filters"].is_null() => "blocked",
            None => "redirect",
        }
    });
    outcome.to_owned()
}
