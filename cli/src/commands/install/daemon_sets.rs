//! `maille install-cni` and `install-node`, which take their defaults from the control plane.

use cli_charts::{Chart, overlay};
use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::printer::{Printer, eprint};
use serde_json::{Value, json};

use super::{apply_overrides, namespace_manifest, print, require_dedicated, warn};
use crate::args::install::ValueArgs;
use crate::commands::check::configuration;

pub(in crate::commands) async fn install_daemon_set(
    chart: &Chart,
    namespace: &str,
    given: &ValueArgs,
    target: &KubernetesArgs,
    printer: Printer,
) -> Outcome {
    require_dedicated(namespace)?;
    let defaults = chart.values("values.yaml")?;
    let control_plane = &target.control_plane_namespace;
    let installed = async { configuration(&Kubernetes::open(target).await?, control_plane).await };
    // The plugin may be installed first, and manifests may be rendered without a cluster.
    let installed = installed.await.unwrap_or_else(|failure| {
        eprint(&format!(
            "warning: cannot read the control plane's settings, so only the chart's values and yours apply: {failure}"
        ));
        Value::Null
    });
    let inherited = inherited_values(&installed, control_plane, &defaults);
    let overrides = apply_overrides(inherited, given)?;

    // Its pods write to host directories on the nodes.
    let mut manifests = vec![namespace_manifest(namespace, "privileged")?];
    manifests.extend(chart.render(&overrides, namespace)?);
    warn(&overlay(defaults, overrides));
    print(&manifests, printer)
}

/// Returns the values that must match the controllers' `configuration`, of those that a chart has.
fn inherited_values(configuration: &Value, namespace: &str, defaults: &Value) -> Value {
    let image = configuration["injection"]["proxyImage"].as_str();
    let registry = image.and_then(|image| Some(image.rsplit_once("/maille-proxy:")?.0));
    let peers = configuration["advertise"]["domain"].as_str();
    let prefix = format!("maille-peers.{namespace}.svc.");

    let mut values = json!({});
    if let Some(registry) = registry {
        values["image"] = json!({"registry": registry});
    }
    for (name, value) in [
        ("controlPlaneNamespace", Some(namespace)),
        ("trustDomain", configuration["trustDomain"].as_str()),
        (
            "clusterDomain",
            peers.and_then(|it| it.strip_prefix(&prefix)),
        ),
    ] {
        if let Some(value) = value
            && defaults.get(name).is_some()
        {
            values[name] = json!(value);
        }
    }
    values
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_chart_inherits_the_values_that_it_has() {
        let image = json!({"registry": "registry.test:5000/mesh"});
        let values =
            json!({"image": image, "trustDomain": "prod.test", "clusterDomain": "k8s.test"});
        let manifests = Chart::control_plane().render(&values, "mesh").unwrap();
        let mut texts = manifests
            .iter()
            .map(|it| &it.object["data"]["controller.yaml"]);
        let installed = serde_saphyr::from_str(texts.find_map(Value::as_str).unwrap()).unwrap();
        let inherited = |chart: Chart| {
            inherited_values(&installed, "mesh", &chart.values("values.yaml").unwrap())
        };

        let expected = overlay(values.clone(), json!({"controlPlaneNamespace": "mesh"}));
        assert_eq!(inherited(Chart::node()), expected);
        assert_eq!(inherited(Chart::cni()), json!({"image": image}));
    }
}
