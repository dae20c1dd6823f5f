//! An older program takes a newer cluster back: it brings older images, and older kinds, with which Kubernetes drops fields from objects.

use serde_json::Value;

use crate::failure::{Exit, Failure, Outcome};

/// This program's version, which its charts have, too.
const CLI_VERSION: &str = env!("CARGO_PKG_VERSION");
/// What the charts write on everything that they install.
const VERSION_LABEL: &str = "app.kubernetes.io/version";

/// Refuses to bring this version where the controllers' StatefulSet is of a newer one.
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

/// What puts versions in order: their numbers, and that a release comes after its candidates (`1.2.0-rc.1`). Nothing for what is no version.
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
    use serde_json::json;

    use super::*;
    use crate::chart::Chart;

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
