//! An older program takes a newer cluster back: it brings older images, and older kinds, with which Kubernetes drops fields from objects.

use serde_json::Value;

use crate::failure::{Exit, Failure, Outcome};

/// This program's version, which its charts have, too.
const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");
/// What the charts write on everything that they install.
const LABEL: &str = "app.kubernetes.io/version";

/// Refuses to bring this version where the controllers' StatefulSet is of a newer one.
pub(super) fn check(there: &Value) -> Outcome {
    let installed = there["metadata"]["labels"][LABEL].as_str();
    compare(installed.unwrap_or_default(), OWN_VERSION)
}

fn compare(installed: &str, own: &str) -> Outcome {
    match (order(installed), order(own)) {
        (Some(there), Some(here)) if there > here => {
            let message = format!(
                "the cluster runs Maille {installed}, and this CLI would downgrade it to {own}"
            );
            Err(Failure::new(Exit::Refused, message).next(format!(
                "use `maille` {installed}, or pass --force to roll back; see docs/guides/upgrade.md for the effects of a rollback"
            )))
        }
        _ => Ok(()),
    }
}

/// What puts versions in order: their numbers, and that a release comes after its candidates (`1.2.0-rc.1`). Nothing for what is no version.
fn order(version: &str) -> Option<(Vec<u64>, bool)> {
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
    fn only_a_version_that_is_known_to_be_newer_is_refused() {
        for (installed, own, is_taken) in [
            ("0.2.0", "0.2.0", true),
            ("0.9.1", "0.10.0", true),
            ("0.10.0", "0.9.1", false),
            ("0.2.0-rc.1", "0.2.0", true),
            ("0.2.0", "0.2.0-rc.1", false),
            ("", "0.2.0", true),
            ("main", "0.2.0", true),
        ] {
            let found = compare(installed, own);
            assert_eq!(found.is_ok(), is_taken, "{installed} to {own}");
        }
        let refused = compare("0.3.0", "0.2.0").unwrap_err().to_string();
        for words in ["0.3.0", "0.2.0", "--force"] {
            assert!(refused.contains(words), "{refused}");
        }
    }

    #[test]
    fn the_version_is_read_where_the_chart_writes_it() {
        let all = Chart::control_plane().render(&Value::Null, "x").unwrap();
        let mut all = all.into_iter().map(|one| one.object);
        let mut set = all.find(|one| one["kind"] == "StatefulSet").unwrap();
        assert_eq!(set["metadata"]["labels"][LABEL], OWN_VERSION);
        check(&set).unwrap();
        set["metadata"]["labels"][LABEL] = json!("9999.0.0");
        check(&set).unwrap_err();
    }
}
