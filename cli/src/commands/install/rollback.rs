//! Downgrade guard. An older CLI installs older images and older CRDs, which make Kubernetes drop
//! fields from objects.

use cli_core::failure::{Exit, Failure, Outcome};
use serde_json::Value;

/// The version of this CLI and of its charts.
const CLI_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The label that the charts put on every resource.
const VERSION_LABEL: &str = "app.kubernetes.io/version";

/// Fails if the controllers' StatefulSet has a newer version than this CLI.
pub(super) fn check(deployed: &Value) -> Outcome {
    let installed = deployed["metadata"]["labels"][VERSION_LABEL].as_str();
    compare(installed.unwrap_or_default(), CLI_VERSION)
}

fn compare(installed: &str, cli_version: &str) -> Outcome {
    match (sort_key(installed), sort_key(cli_version)) {
        (Some(cluster), Some(cli)) if cluster > cli => {
            let message = format!(
                "the cluster runs Maille {installed}, and this CLI would downgrade it to {cli_version}"
            );
            Err(Failure::new(Exit::Refused, message).hint(format!(
                "use `maille` {installed}, or pass --force to roll back; see docs/guides/upgrade.md for the effects of a rollback"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns a key that sorts a release after its pre-releases (`1.2.0-rc.1`), or `None` for an
/// invalid version.
fn sort_key(version: &str) -> Option<(Vec<u64>, bool)> {
    let (numbers, is_release) = match version.split_once('-') {
        Some((numbers, _)) => (numbers, false),
        None => (version, true),
    };
    let numbers = numbers.split('.').map(|number| number.parse::<u64>().ok());
    Some((numbers.collect::<Option<Vec<u64>>>()?, is_release))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use cli_charts::Chart;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_known_downgrade_is_rejected() {
        for (installed, cli_version, is_accepted) in [
            ("0.2.0", "0.2.0", true),
            ("0.9.1", "0.10.0", true),
            ("0.10.0", "0.9.1", false),
            ("0.2.0-rc.1", "0.2.0", true),
            ("0.2.0", "0.2.0-rc.1", false),
            ("", "0.2.0", true),
            ("main", "0.2.0", true),
        ] {
            let found = compare(installed, cli_version);
            assert_eq!(found.is_ok(), is_accepted, "{installed} to {cli_version}");
        }
        let error = compare("0.3.0", "0.2.0").unwrap_err().to_string();
        for fragment in ["0.3.0", "0.2.0", "--force"] {
            assert!(error.contains(fragment), "{error}");
        }
    }

    #[test]
    fn version_is_read_from_the_chart_label() {
        let all = Chart::control_plane().render(&Value::Null, "x").unwrap();
        let mut all = all.into_iter().map(|one| one.object);
        let mut set = all.find(|one| one["kind"] == "StatefulSet").unwrap();
        assert_eq!(set["metadata"]["labels"][VERSION_LABEL], CLI_VERSION);
        check(&set).unwrap();
        set["metadata"]["labels"][VERSION_LABEL] = json!("9999.0.0");
        check(&set).unwrap_err();
    }
}
