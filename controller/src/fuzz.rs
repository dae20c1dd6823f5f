//! Fuzz targets for the controller's own parsers. Each panics if a parser does, or breaks an
//! invariant.

use std::collections::BTreeMap;

use controller_ingress::{Environment, Input, ServiceLookup, Severity};
use controller_model::manifest;
use serde_json::{Map, Value, json};

/// A function that accepts any input.
pub type Target = fn(&[u8]);

/// The targets, by name. `fuzz/seeds` has the seeds of all but the first.
pub const TARGETS: [(&str, Target); 3] = [
    ("manifest", |input| drop(manifest::read_bytes(input))),
    ("ingress", ingresses),
    ("peering_import", crate::peering::check_import),
];

/// A cluster that has every Service and ConfigMap, and validates as the controller does.
struct Cluster;

impl Environment for Cluster {
    fn service(&self, _: &str, _: &str) -> ServiceLookup {
        ServiceLookup::Found {
            ports: vec![("http".to_owned(), 80)],
            has_traffic_policy: false,
        }
    }

    fn config_map(&self, _: &str, _: &str) -> Option<BTreeMap<String, String>> {
        Some(BTreeMap::from([("X-A".to_owned(), "1".to_owned())]))
    }

    fn validate(&self, object: &Value) -> Result<(), String> {
        manifest::value::read_generated(object).map(drop)
    }
}

/// Builds an Ingress from lines that are a path, or `annotation=value`.
fn ingress((index, text): (usize, &str)) -> Value {
    let (mut annotations, mut paths) = (Map::new(), Vec::new());
    let backend = json!({"service": {"name": format!("web-{index}"), "port": {"number": 80}}});
    for line in text.lines() {
        if line.starts_with('/') {
            paths.push(
                json!({"path": line, "pathType": "ImplementationSpecific", "backend": backend}),
            );
        } else if let Some((name, value)) = line.split_once('=') {
            annotations.insert(format!("nginx.ingress.kubernetes.io/{name}"), value.into());
        }
    }
    json!({
        "metadata": {"name": format!("site-{index}"), "namespace": "shop", "annotations": annotations},
        "spec": {
            "tls": [{"hosts": ["shop.test"], "secretName": "shop"}],
            "rules": [{"host": "shop.test", "http": {"paths": paths}}],
        },
    })
}

/// Checks that the objects of some Ingresses are valid, and that a refused one reaches no backend.
fn ingresses(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let all = Vec::from_iter(text.splitn(3, "---\n").enumerate().map(ingress));
    let inputs = Vec::from_iter(all.iter().map(|ingress| Input {
        ingress,
        class: None,
    }));
    let gateway = json!({"metadata": {"name": "edge", "namespace": "shop"}});
    for translation in controller_ingress::translate(&gateway, &inputs, &Cluster) {
        for object in &translation.objects {
            assert_eq!(Cluster.validate(object), Ok(()), "{object}");
            let mut rules = object["spec"]["rules"].as_array().into_iter().flatten();
            let has_backend = rules.any(|rule| !rule["backendRefs"][0].is_null());
            assert!(
                translation.severity() != Severity::Refusal || !has_backend,
                "{object}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_target_accepts_its_seeds() {
        for (name, target) in &TARGETS[1..] {
            let seeds = format!("{}/fuzz/seeds/{name}", env!("CARGO_MANIFEST_DIR"));
            let seeds: Vec<_> = std::fs::read_dir(seeds).unwrap().collect();
            assert!(!seeds.is_empty(), "{name}");
            for seed in seeds {
                target(&std::fs::read(seed.unwrap().path()).unwrap());
            }
        }
    }
}
