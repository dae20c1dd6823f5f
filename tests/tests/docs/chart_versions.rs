//! The charts have the workspace's version, which is also the default tag of their images.

use anyhow::ensure;
use maille_tests::binaries::repository;

#[test]
fn every_chart_has_the_version_of_the_workspace() -> anyhow::Result<()> {
    for chart in std::fs::read_dir(repository("charts"))? {
        let path = chart?.path().join("Chart.yaml");
        let text = std::fs::read_to_string(&path)?;
        let lines = text.lines().map(|line| match line.split_once(": ") {
            Some((key @ ("version" | "appVersion"), _)) => {
                format!("{key}: {}\n", env!("CARGO_PKG_VERSION"))
            }
            _ => format!("{line}\n"),
        });
        let expected: String = lines.collect();
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(&path, &expected)?;
        } else {
            let path = path.display();
            ensure!(
                text == expected,
                "{path} has another version than Cargo.toml; run this test with UPDATE_DOCS=1"
            );
        }
    }
    Ok(())
}
