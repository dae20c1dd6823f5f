//! `maille install`, `upgrade` and `uninstall`: render the embedded charts for `kubectl`.

mod daemon_sets;
mod prune;
mod rollback;
mod served_levels;
mod volumes;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cli_charts::{Chart, Manifest, ValueOverrides, overlay};
use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{ObjectExt, Pod};
use cli_core::kubernetes::pod;
use cli_core::printer::{Format, Printer, eprint, print_data, truncated_list};
use cli_core::util::json::ValueExt;
use serde_json::{Value, json};

use crate::args::install::{ControlPlaneValues, CrdArgs, Install, Uninstall, Upgrade, ValueArgs};
use crate::claims::ControllerClaims;
pub(super) use daemon_sets::install_daemon_set;

/// The Secret that stores the user's values for the next upgrade.
const VALUES_SECRET: &str = "maille-values";
/// API path of the controllers' StatefulSets, in all namespaces.
pub(super) const CONTROLLER_SETS: &str =
    "/apis/apps/v1/statefulsets?fieldSelector=metadata.name%3Dmaille-controller";
/// API path of the GatewayClass that the controllers create.
const CREATED_CLASSES: &str = "/apis/gateway.networking.k8s.io/v1/gatewayclasses?labelSelector=app.kubernetes.io%2Fmanaged-by%3Dmaille-controller";
/// The label on the pods of a Gateway.
pub(super) const GATEWAY_LABEL: &str = "maille.dev/gateway";
/// Maximum number of pods listed in an error.
const MAX_LISTED: usize = 10;

/// The installation settings that the user chose.
#[derive(Clone, Debug, Default)]
struct UserValues {
    ha: bool,
    /// Overrides of the chart's values.
    values: Value,
}

pub(super) fn install(args: &Install, target: &KubernetesArgs, printer: Printer) -> Outcome {
    let namespace = args.namespace.as_ref();
    let namespace = namespace.unwrap_or(&target.control_plane_namespace);
    let user_values = UserValues::default().merge(&args.values)?;
    let manifests = manifests(&user_values, namespace, args.part)?;
    warn_about(&user_values, args.part)?;
    print(&manifests, printer)
}

pub(super) async fn upgrade(args: &Upgrade, target: &KubernetesArgs, printer: Printer) -> Outcome {
    let kubernetes = Kubernetes::open(target).await?;
    let namespace = &target.control_plane_namespace;
    let user_values = load_values(&kubernetes, namespace).await?.ok_or_else(|| {
        let message = format!("Secret {VALUES_SECRET} not found in namespace {namespace}: Maille was not installed there with `maille install`");
        Failure::new(Exit::NotFound, message)
            .hint("select the namespace with --control-plane-namespace; if you installed with Helm, use `helm upgrade`")
    })?;
    let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/maille-controller");
    let deployed = kubernetes.get(&path).await?;
    // Check this before the values: an older chart may not know those of a newer one.
    if let Some(deployed) = &deployed
        && !args.force
    {
        rollback::check(deployed)?;
        served_levels::check(target).await?;
    }
    let user_values = user_values.merge(&args.values)?;
    let manifests = manifests(&user_values, namespace, args.part)?;
    if let Some(deployed) = &deployed {
        let claims = ControllerClaims::list(&kubernetes, namespace).await;
        volumes::check(deployed, &claims, &manifests)?;
    }
    warn_about(&user_values, args.part)?;
    print(&manifests, printer)?;
    if args.part.crds {
        return Ok(());
    }
    match prune::find(&kubernetes, namespace, &manifests).await {
        Ok(orphans) if orphans.is_empty() => {}
        Ok(orphans) => eprint(&format!(
            "warning: the new values no longer include some installed resources; delete them with:\n    {}",
            prune::delete_command(&orphans, target)
        )),
        // The printed manifests are still complete.
        Err(failure) => eprint(&format!(
            "warning: cannot check for leftover resources: {failure}"
        )),
    }
    Ok(())
}

pub(super) async fn uninstall(
    args: &Uninstall,
    target: &KubernetesArgs,
    printer: Printer,
) -> Outcome {
    let kubernetes = Kubernetes::open(target).await?;
    let namespace = &target.control_plane_namespace;
    if !args.force {
        require_unused(kubernetes.list_in(None).await?)?;
    }
    require_installed_in(&kubernetes.list(CONTROLLER_SETS).await?, namespace)?;
    let user_values = load_values(&kubernetes, namespace)
        .await?
        .unwrap_or_default();
    let part = CrdArgs {
        crds: false,
        no_crds: !args.crds,
    };
    // The controllers write one to every namespace. Delete these last, so that they are not
    // recreated.
    let roots = "/api/v1/configmaps?fieldSelector=metadata.name%3Dmaille-roots";
    let mut remaining = Vec::new();
    for mut roots in kubernetes.list(roots).await? {
        roots["apiVersion"] = json!("v1");
        roots["kind"] = json!("ConfigMap");
        remaining.push(Manifest::new(roots)?);
    }
    for mut class in kubernetes.list(CREATED_CLASSES).await? {
        class["apiVersion"] = json!("gateway.networking.k8s.io/v1");
        class["kind"] = json!("GatewayClass");
        remaining.push(Manifest::new(class)?);
    }
    remaining.extend(manifests(&user_values, namespace, part)?);
    remaining.extend(prune::find(&kubernetes, namespace, &remaining).await?);
    remaining.retain(|manifest| args.purge || manifest.kind() != "Namespace");
    // Delete the webhooks first: without the controllers they would reject pods.
    let refs = remaining
        .iter()
        .rev()
        .map(|manifest| Manifest::new(object_ref(&manifest.object)));
    print(&refs.collect::<Outcome<Vec<_>>>()?, printer)
}

impl UserValues {
    /// Applies the command-line values on top of these.
    fn merge(self, values: &ControlPlaneValues) -> Outcome<UserValues> {
        Ok(UserValues {
            ha: values.ha.unwrap_or(self.ha),
            values: apply_overrides(self.values, &values.given)?,
        })
    }

    /// Returns the values layered over the HA profile, if that is selected.
    fn with_profile(&self, chart: &Chart) -> Outcome<Value> {
        let profile = if self.ha {
            chart.values("values-ha.yaml")?
        } else {
            Value::Null
        };
        Ok(overlay(profile, self.values.clone()))
    }

    /// Builds the Secret from which the next upgrade reads these values.
    fn secret(&self, namespace: &str) -> Value {
        let metadata = json!({"name": VALUES_SECRET, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "maille"}});
        let values = json!({"ha": self.ha, "values": self.values}).to_string();
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"values.json": values}})
    }

    fn from_secret(secret: &Value) -> Option<UserValues> {
        let encoded = secret["data"]["values.json"].as_str()?;
        let text = STANDARD.decode(encoded).ok()?;
        let mut stored: Value = serde_json::from_slice(&text).ok()?;
        Some(UserValues {
            ha: stored["ha"].as_bool()?,
            values: stored["values"].take(),
        })
    }
}

/// Applies `--values` and the `--set` flags on top of `values`.
fn apply_overrides(values: Value, overrides: &ValueArgs) -> Outcome<Value> {
    let settings = ValueOverrides {
        files: overrides.values.clone(),
        set: overrides.set.clone(),
        set_string: overrides.set_string.clone(),
        set_json: overrides.set_json.clone(),
    };
    settings.apply_to(values)
}

/// Loads the values of the last installation or upgrade.
async fn load_values(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Option<UserValues>> {
    let path = format!("/api/v1/namespaces/{namespace}/secrets/{VALUES_SECRET}");
    let Some(secret) = kubernetes.get(&path).await? else {
        return Ok(None);
    };
    let corrupt = || {
        Failure::new(
            Exit::Refused,
            format!("Secret {VALUES_SECRET} in namespace {namespace} is corrupt"),
        )
        .hint("to recreate it, apply `maille install` with the same values")
    };
    UserValues::from_secret(&secret)
        .ok_or_else(corrupt)
        .map(Some)
}

/// Renders an installation with the chart's default values.
pub(super) fn default_manifests(namespace: &str) -> Outcome<Vec<Manifest>> {
    let part = CrdArgs {
        crds: false,
        no_crds: false,
    };
    manifests(&UserValues::default(), namespace, part)
}

fn manifests(user_values: &UserValues, namespace: &str, part: CrdArgs) -> Outcome<Vec<Manifest>> {
    require_dedicated(namespace)?;
    let mut manifests = Vec::new();
    if !part.no_crds {
        manifests.extend(Chart::crds().render(&Value::Null, namespace)?);
    }
    if !part.crds {
        let chart = Chart::control_plane();
        let values = user_values.with_profile(&chart)?;
        // No other Pod Security level allows `hostNetwork`.
        let level = if values["hostNetwork"] == true {
            "privileged"
        } else {
            "restricted"
        };
        manifests.insert(0, namespace_manifest(namespace, level)?);
        manifests.push(Manifest::new(user_values.secret(namespace))?);
        manifests.extend(chart.render(&values, namespace)?);
    }
    Ok(manifests)
}

/// Rejects shared namespaces, because uninstalling may delete the namespace.
fn require_dedicated(namespace: &str) -> Outcome {
    if namespace == "default" || namespace.starts_with("kube-") {
        let message = format!(
            "cannot install Maille in namespace {namespace}: it needs a dedicated namespace, because uninstalling may delete the namespace"
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    Ok(())
}

/// Fails if the controllers run in another namespace: they would lose the cluster-scoped resources.
fn require_installed_in(controllers: &[Value], namespace: &str) -> Outcome {
    let namespaces = controllers.iter();
    let namespaces = namespaces.filter_map(|one| one["metadata"]["namespace"].as_str());
    let namespaces: Vec<&str> = namespaces.collect();
    match namespaces.first() {
        Some(other) if !namespaces.contains(&namespace) => {
            let message = format!("Maille is installed in namespace {other}, not in {namespace}");
            Err(Failure::new(Exit::NotFound, message)
                .hint(format!("pass --control-plane-namespace {other}")))
        }
        _ => Ok(()),
    }
}

/// Builds a namespace for Maille with the given Pod Security level.
fn namespace_manifest(name: &str, level: &str) -> Outcome<Manifest> {
    let labels =
        json!({"app.kubernetes.io/part-of": "maille", "pod-security.kubernetes.io/enforce": level});
    let metadata = json!({"name": name, "labels": labels});
    Manifest::new(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
}

/// Prints warnings about values that have unwanted effects.
fn warn_about(user_values: &UserValues, part: CrdArgs) -> Outcome {
    if !part.crds {
        let chart = Chart::control_plane();
        let values = overlay(
            chart.values("values.yaml")?,
            user_values.with_profile(&chart)?,
        );
        warn(&values);
    }
    Ok(())
}

fn warn(values: &Value) {
    for warning in warnings(values) {
        eprint(&format!("warning: {warning}"));
    }
}

fn warnings(values: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let image = &values["image"];
    let registry = image["registry"].text();
    let is_no_registry = registry == "localhost" || registry.starts_with("localhost/");
    // With `Never`, the user has already loaded the images onto the nodes.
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
    print_data(&documents.collect::<String>())
}

/// Reduces an object to the fields that `kubectl delete` needs.
fn object_ref(object: &Value) -> Value {
    let mut metadata = json!({"name": object["metadata"]["name"]});
    if let Some(namespace) = object["metadata"].get("namespace") {
        metadata["namespace"] = namespace.clone();
    }
    json!({"apiVersion": object["apiVersion"], "kind": object["kind"], "metadata": metadata})
}

/// Fails if a sidecar or a gateway would lose its control plane.
fn require_unused(pods: Vec<Pod>) -> Outcome {
    let is_gateway = |pod: &Pod| pod.label(GATEWAY_LABEL).is_some();
    let (gateways, others): (Vec<Pod>, Vec<Pod>) = pods.into_iter().partition(is_gateway);
    let (gateways, meshed) = (meshed_pods(&gateways), meshed_pods(&others));
    if !meshed.is_empty() {
        return Err(still_meshed(&meshed));
    }
    if gateways.is_empty() {
        return Ok(());
    }
    let listed = truncated_list(&gateways, gateways.len(), MAX_LISTED);
    let message = format!("gateways are still running: {listed}");
    Err(Failure::new(Exit::Refused, message).hint(
        "delete their Gateways (`kubectl get gateways --all-namespaces`); with --force, they keep their last configuration until they restart or their certificates expire",
    ))
}

/// Returns the active pods with sidecars, which would lose their control plane.
fn meshed_pods(pods: &[Pod]) -> Vec<String> {
    let active = pods
        .iter()
        .filter(|pod| pod::is_injected(pod) && pod::is_active(pod));
    active.map(Pod::qualified_name).collect()
}

fn still_meshed(pods: &[String]) -> Failure {
    let listed = truncated_list(pods, pods.len(), MAX_LISTED);
    let message = format!("pods still have a sidecar: {listed}");
    Failure::new(Exit::Refused, message).hint(
        "remove maille.dev/inject from their namespace (`kubectl label namespace NAME maille.dev/inject-`, or `kubectl annotate` if it is an annotation) or workload (`maille uninject`), then restart them; with --force, the sidecars keep their last configuration until their certificates expire",
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_active_meshed_pods_block_uninstall() {
        let pod = |name: &str, injected: bool, phase: &str| {
            let annotations = if injected {
                json!({pod::INJECTED_ANNOTATION: "native"})
            } else {
                Value::Null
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
        let pods = pods.map(|pod| serde_json::from_value(pod).unwrap());
        assert_eq!(meshed_pods(&pods), ["shop/web"]);
    }

    #[test]
    fn uninstall_requires_the_controllers_namespace() {
        let set = |namespace: &str| json!({"metadata": {"namespace": namespace}});
        let error = require_installed_in(&[set("mesh")], "maille-system").unwrap_err();
        assert_eq!(error.exit(), Exit::NotFound);
        let next = "--control-plane-namespace mesh";
        assert!(error.to_string().contains(next), "{error}");
        require_installed_in(&[set("mesh")], "mesh").unwrap();
        // The remains of an earlier uninstall can be deleted.
        require_installed_in(&[], "maille-system").unwrap();
    }

    #[test]
    fn upgrade_keeps_the_ha_profile_until_it_is_disabled() {
        #[derive(clap::Parser)]
        struct CommandLine {
            #[command(flatten)]
            values: ControlPlaneValues,
        }
        let mut user_values = UserValues::default();
        for (argument, expected) in [
            (None, false),
            (Some("--ha"), true),
            (None, true),
            (Some("--ha=false"), false),
        ] {
            let line = ["maille"].into_iter().chain(argument);
            let line = <CommandLine as clap::Parser>::parse_from(line);
            user_values = user_values.merge(&line.values).unwrap();
            assert_eq!(user_values.ha, expected, "{argument:?}");
        }
    }

    #[test]
    fn namespace_is_privileged_only_with_host_network() {
        for (values, expected) in [
            (json!({}), "restricted"),
            (json!({"hostNetwork": true}), "privileged"),
        ] {
            let part = CrdArgs {
                crds: false,
                no_crds: true,
            };
            let user_values = UserValues { ha: false, values };
            let manifests = manifests(&user_values, "maille-system", part).unwrap();
            let labels = &manifests[0].object["metadata"]["labels"];
            assert_eq!(labels["pod-security.kubernetes.io/enforce"], expected);
        }
    }

    #[test]
    fn warns_about_local_images_and_memory_storage() {
        let chart = Chart::control_plane();
        let defaults = chart.values("values.yaml").unwrap();
        let check = |overrides: Value, expected: &[&str]| {
            let warnings = warnings(&overlay(defaults.clone(), overrides));
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            for (warning, fragment) in warnings.iter().zip(expected) {
                assert!(warning.contains(fragment), "{warning}");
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
