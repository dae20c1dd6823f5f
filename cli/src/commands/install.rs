//! `maille install`, `upgrade` and `uninstall`: what `kubectl` takes, from the charts in this binary.

mod prune;
mod rollback;
mod volumes;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::args::ClusterReach;
use crate::args::install::{Given, Install, InstallCni, Part, Uninstall, Upgrade, Values};
use crate::chart::{Chart, Manifest, Settings, overlay};
use crate::failure::{Exit, Failure, Outcome};
use crate::kubernetes::Kubernetes;
use crate::printer::{Format, Printer, data, say};

use super::pod;

/// The Secret that keeps what somebody has chosen, for the next upgrade.
const VALUES: &str = "maille-values";
/// The controllers of the cluster, wherever they are.
pub(super) const CONTROLLERS: &str =
    "/apis/apps/v1/statefulsets?fieldSelector=metadata.name%3Dmaille-controller";
/// Pods named in a refusal.
const NAMED: usize = 10;

/// What somebody has chosen.
#[derive(Clone, Debug, Default)]
struct Chosen {
    ha: bool,
    /// Over the chart's values.
    values: Value,
}

pub(super) fn install(args: &Install, reach: &ClusterReach, printer: Printer) -> Outcome {
    let namespace = args.namespace.as_ref();
    let namespace = namespace.unwrap_or(&reach.control_plane_namespace);
    let chosen = Chosen::default().and(&args.values)?;
    let manifests = manifests(&chosen, namespace, args.part)?;
    warn_of(&chosen, args.part)?;
    print(&manifests, printer)
}

pub(super) fn install_cni(args: &InstallCni, printer: Printer) -> Outcome {
    let (chart, namespace) = (Chart::cni(), &args.namespace);
    refuse_shared(namespace)?;
    let given = over(Value::Null, &args.given)?;
    // It writes into directories of the nodes.
    let mut manifests = vec![home(namespace, "privileged")?];
    manifests.extend(chart.render(&given, namespace)?);
    warn(&overlay(chart.values("values.yaml")?, given));
    print(&manifests, printer)
}

pub(super) async fn upgrade(args: &Upgrade, reach: &ClusterReach, printer: Printer) -> Outcome {
    let kubernetes = Kubernetes::open(reach).await?;
    let namespace = &reach.control_plane_namespace;
    let chosen = installed(&kubernetes, namespace).await?.ok_or_else(|| {
        let message = format!("Secret {VALUES} not found in namespace {namespace}: Maille was not installed there with `maille install`");
        Failure::new(Exit::NotFound, message)
            .next("select the namespace with --control-plane-namespace; if you installed with Helm, use `helm upgrade`")
    })?;
    let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/maille-controller");
    let there = kubernetes.get(&path).await?;
    // Before the values are checked: an older chart may not know those of a newer one.
    if let Some(there) = &there
        && !args.force
    {
        rollback::check(there)?;
    }
    let chosen = chosen.and(&args.values)?;
    let manifests = manifests(&chosen, namespace, args.part)?;
    if let Some(there) = &there {
        volumes::check(there, &manifests)?;
    }
    warn_of(&chosen, args.part)?;
    print(&manifests, printer)?;
    if args.part.crds {
        return Ok(());
    }
    match prune::find(&kubernetes, namespace, &manifests).await {
        Ok(left) if left.is_empty() => {}
        Ok(left) => say(&format!(
            "warning: the new values no longer include some installed resources; delete them with:\n    {}",
            prune::removal(&left, reach)
        )),
        // What is printed is whole all the same.
        Err(failure) => say(&format!(
            "warning: cannot check for leftover resources: {failure}"
        )),
    }
    Ok(())
}

pub(super) async fn uninstall(args: &Uninstall, reach: &ClusterReach, printer: Printer) -> Outcome {
    let kubernetes = Kubernetes::open(reach).await?;
    let namespace = &reach.control_plane_namespace;
    let meshed = meshed(&kubernetes.list("/api/v1/pods").await?);
    if !meshed.is_empty() && !args.force {
        return Err(still_meshed(&meshed));
    }
    refuse_elsewhere(&kubernetes.list(CONTROLLERS).await?, namespace)?;
    let chosen = installed(&kubernetes, namespace).await?.unwrap_or_default();
    let part = Part {
        crds: false,
        no_crds: !args.crds,
    };
    // Written by the controllers, one in every namespace: they go when nobody writes them anew.
    let roots = "/api/v1/configmaps?fieldSelector=metadata.name%3Dmaille-roots";
    let mut remaining = Vec::new();
    for mut roots in kubernetes.list(roots).await? {
        roots["apiVersion"] = json!("v1");
        roots["kind"] = json!("ConfigMap");
        remaining.push(Manifest::new(roots)?);
    }
    remaining.extend(manifests(&chosen, namespace, part)?);
    remaining.extend(prune::find(&kubernetes, namespace, &remaining).await?);
    remaining.retain(|manifest| args.purge || manifest.kind() != "Namespace");
    // Webhooks go first: without the controllers they would refuse pods.
    let named = remaining
        .iter()
        .rev()
        .map(|manifest| Manifest::new(identified(&manifest.object)));
    print(&named.collect::<Outcome<Vec<_>>>()?, printer)
}

impl Chosen {
    /// With what an invocation says over it.
    fn and(self, values: &Values) -> Outcome<Chosen> {
        Ok(Chosen {
            ha: values.ha.unwrap_or(self.ha),
            values: over(self.values, &values.given)?,
        })
    }

    /// The same over the values for its purpose.
    fn over_purpose(&self, chart: &Chart) -> Outcome<Value> {
        let purpose = match self.ha {
            true => chart.values("values-ha.yaml")?,
            false => Value::Null,
        };
        Ok(overlay(purpose, self.values.clone()))
    }

    /// The Secret by which an upgrade knows it.
    fn secret(&self, namespace: &str) -> Value {
        let metadata = json!({"name": VALUES, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "maille"}});
        let values = json!({"ha": self.ha, "values": self.values}).to_string();
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"values.json": values}})
    }

    fn of_secret(secret: &Value) -> Option<Chosen> {
        let encoded = secret["data"]["values.json"].as_str()?;
        let text = STANDARD.decode(encoded).ok()?;
        let mut read: Value = serde_json::from_slice(&text).ok()?;
        Some(Chosen {
            ha: read["ha"].as_bool()?,
            values: read["values"].take(),
        })
    }
}

/// What an invocation says, over other values.
fn over(values: Value, given: &Given) -> Outcome<Value> {
    let settings = Settings {
        files: given.values.clone(),
        set: given.set.clone(),
        set_text: given.set_string.clone(),
        set_json: given.set_json.clone(),
    };
    settings.over(values)
}

/// What the last installation or upgrade was given.
async fn installed(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Option<Chosen>> {
    let path = format!("/api/v1/namespaces/{namespace}/secrets/{VALUES}");
    let Some(secret) = kubernetes.get(&path).await? else {
        return Ok(None);
    };
    let damaged = || {
        Failure::new(
            Exit::Refused,
            format!("Secret {VALUES} in namespace {namespace} is corrupt"),
        )
        .next("to recreate it, apply `maille install` with the same values")
    };
    Chosen::of_secret(&secret).ok_or_else(damaged).map(Some)
}

/// What an installation with the chart's own values consists of.
pub(super) fn planned(namespace: &str) -> Outcome<Vec<Manifest>> {
    let part = Part {
        crds: false,
        no_crds: false,
    };
    manifests(&Chosen::default(), namespace, part)
}

fn manifests(chosen: &Chosen, namespace: &str, part: Part) -> Outcome<Vec<Manifest>> {
    refuse_shared(namespace)?;
    let mut all = Vec::new();
    if !part.no_crds {
        all.extend(Chart::kinds().render(&Value::Null, namespace)?);
    }
    if !part.crds {
        let chart = Chart::control_plane();
        let values = chosen.over_purpose(&chart)?;
        // No other level lets pods into their nodes' network.
        let level = match values["hostNetwork"] == true {
            true => "privileged",
            false => "restricted",
        };
        all.insert(0, home(namespace, level)?);
        all.push(Manifest::new(chosen.secret(namespace))?);
        all.extend(chart.render(&values, namespace)?);
    }
    Ok(all)
}

/// Whoever takes Maille away may delete its namespace, too.
fn refuse_shared(namespace: &str) -> Outcome {
    if namespace == "default" || namespace.starts_with("kube-") {
        let message = format!(
            "cannot install Maille in namespace {namespace}: it needs a dedicated namespace, because uninstalling may delete the namespace"
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(())
}

/// What is in no namespace would go, and controllers in another one stay without it.
fn refuse_elsewhere(controllers: &[Value], namespace: &str) -> Outcome {
    let places = controllers.iter();
    let places = places.filter_map(|one| one["metadata"]["namespace"].as_str());
    let places: Vec<&str> = places.collect();
    match places.first() {
        Some(other) if !places.contains(&namespace) => {
            let message = format!("Maille is installed in namespace {other}, not in {namespace}");
            Err(Failure::new(Exit::NotFound, message)
                .next(format!("pass --control-plane-namespace {other}")))
        }
        _ => Ok(()),
    }
}

/// A namespace of Maille's, and the pods that it takes.
fn home(name: &str, level: &str) -> Outcome<Manifest> {
    let labels =
        json!({"app.kubernetes.io/part-of": "maille", "pod-security.kubernetes.io/enforce": level});
    let metadata = json!({"name": name, "labels": labels});
    Manifest::new(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
}

/// Says what would come of what was chosen that nobody wants.
fn warn_of(chosen: &Chosen, part: Part) -> Outcome {
    if !part.crds {
        let chart = Chart::control_plane();
        let values = overlay(chart.values("values.yaml")?, chosen.over_purpose(&chart)?);
        warn(&values);
    }
    Ok(())
}

fn warn(values: &Value) {
    for warning in warnings(values) {
        say(&format!("warning: {warning}"));
    }
}

fn warnings(values: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let image = &values["image"];
    let registry = image["registry"].as_str().unwrap_or_default();
    let is_no_registry = registry == "localhost" || registry.starts_with("localhost/");
    // Who says `Never` has brought them.
    if is_no_registry && image["pullPolicy"] != "Never" {
        warnings.push(format!(
            "the images {registry}/maille-… are not in a registry: load them onto every node (`make images`, see docs/guides/install-kubernetes.md), or pass --set image.registry=REGISTRY"
        ));
    }
    if values["storage"]["memory"] == true {
        warnings.push("storage.memory is for evaluation only: if all controller pods are lost at once, the mesh's objects and certificate authority are lost too, and every pod with a sidecar must be restarted".to_owned());
    }
    warnings
}

fn print(manifests: &[Manifest], printer: Printer) -> Outcome {
    if printer.format() == Format::Json {
        let items: Vec<&Value> = manifests.iter().map(|manifest| &manifest.object).collect();
        return printer.text(
            &json!({"apiVersion": "v1", "kind": "List", "items": items}),
            String::new,
        );
    }
    let documents = manifests
        .iter()
        .map(|manifest| format!("---\n{}", manifest.text));
    data(&documents.collect::<String>())
}

/// Only what `kubectl delete` has to know.
fn identified(object: &Value) -> Value {
    let mut metadata = json!({"name": object["metadata"]["name"]});
    if let Some(namespace) = object["metadata"].get("namespace") {
        metadata["namespace"] = namespace.clone();
    }
    json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": metadata})
}

/// Pods that would lose their control plane. Those that have done their work need none.
fn meshed(pods: &[Value]) -> Vec<String> {
    let staying = pods
        .iter()
        .filter(|pod| pod::is_injected(pod) && pod::stays(pod));
    staying.map(pod::name).collect()
}

fn still_meshed(pods: &[String]) -> Failure {
    let mut named = pods[..pods.len().min(NAMED)].join(", ");
    if pods.len() > NAMED {
        named = format!("{named} and {} more", pods.len() - NAMED);
    }
    let message = format!("pods still have a sidecar: {named}");
    Failure::new(Exit::Refused, message).next(
        "remove maille.dev/inject from their namespace (`kubectl label namespace NAME maille.dev/inject-`, or `kubectl annotate` if it is an annotation) or workload (`maille uninject`), then restart them; with --force, the sidecars keep their last configuration until their certificates expire",
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_pods_that_go_on_need_the_control_plane() {
        let pod = |name: &str, injected: bool, phase: &str| {
            let annotations = match injected {
                true => json!({pod::INJECTED: "native"}),
                false => Value::Null,
            };
            json!({
                "metadata": {"namespace": "shop", "name": name, "annotations": annotations},
                "status": {"phase": phase},
            })
        };
        let pods = [
            pod("web", true, "Running"),
            pod("job", true, "Succeeded"),
            pod("outsider", false, "Running"),
        ];
        assert_eq!(meshed(&pods), ["shop/web"]);
    }

    #[test]
    fn only_the_namespace_that_has_the_controllers_is_emptied() {
        let set = |namespace: &str| json!({"metadata": {"namespace": namespace}});
        let refused = refuse_elsewhere(&[set("mesh")], "maille-system").unwrap_err();
        assert_eq!(refused.exit(), Exit::NotFound);
        let next = "--control-plane-namespace mesh";
        assert!(refused.to_string().contains(next), "{refused}");
        refuse_elsewhere(&[set("mesh")], "mesh").unwrap();
        // What another uninstallation has left can be taken away.
        refuse_elsewhere(&[], "maille-system").unwrap();
    }

    #[test]
    fn an_upgrade_keeps_the_values_for_a_purpose_until_they_are_taken_back() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            values: Values,
        }
        let mut chosen = Chosen::default();
        for (argument, expected) in [
            (None, false),
            (Some("--ha"), true),
            (None, true),
            (Some("--ha=false"), false),
        ] {
            let line = ["maille"].into_iter().chain(argument);
            let line = <Line as clap::Parser>::parse_from(line);
            chosen = chosen.and(&line.values).unwrap();
            assert_eq!(chosen.ha, expected, "{argument:?}");
        }
    }

    #[test]
    fn the_namespace_lets_controllers_into_the_nodes_network_only_where_they_go_there() {
        for (values, expected) in [
            (json!({}), "restricted"),
            (json!({"hostNetwork": true}), "privileged"),
        ] {
            let part = Part {
                crds: false,
                no_crds: true,
            };
            let chosen = Chosen { ha: false, values };
            let manifests = manifests(&chosen, "maille-system", part).unwrap();
            let labels = &manifests[0].object["metadata"]["labels"];
            assert_eq!(labels["pod-security.kubernetes.io/enforce"], expected);
        }
    }

    #[test]
    fn what_would_not_start_or_not_last_is_said_where_it_is_so() {
        let chart = Chart::control_plane();
        let own = chart.values("values.yaml").unwrap();
        let check = |given: Value, expected: &[&str]| {
            let warnings = warnings(&overlay(own.clone(), given));
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            for (warning, words) in warnings.iter().zip(expected) {
                assert!(warning.contains(words), "{warning}");
            }
        };
        check(
            json!({}),
            &["the images localhost/maille-… are not in a registry"],
        );
        check(
            json!({"image": {"registry": "localhost/a"}}),
            &["localhost/a/"],
        );
        check(json!({"image": {"registry": "localhost:5000"}}), &[]);
        check(json!({"image": {"pullPolicy": "Never"}}), &[]);
        let memory = json!({"image": {"registry": "a.example"}, "storage": {"memory": true}});
        check(memory, &["storage.memory is for evaluation only"]);
    }
}
