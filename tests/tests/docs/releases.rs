//! Pages describe the current release. History stays in the changelog and the upgrade guide.

use anyhow::ensure;
use maille_tests::binaries::repository;

use crate::page::Page;

/// The pages that may name old releases and numbered feature levels.
const HISTORY_PAGES: [&str; 5] = [
    "CHANGELOG.md",
    "docs/guides/upgrade.md",
    // Contributors maintain the compatibility with old releases.
    "CONTRIBUTING.md",
    // A figure names the build that it measured.
    "docs/reference/performance.md",
    // Some versions of third-party crates equal Maille's.
    "docs/reference/licenses.md",
];
/// A generated page says so within this many lines. Its text comes from the code.
const HEADER_LINES: usize = 4;
/// Keeps the notes of a release short enough to be read before every upgrade.
const MAX_WORDS_PER_RELEASE: usize = 700;

#[test]
fn only_the_upgrade_pages_name_old_releases_and_feature_levels() -> anyhow::Result<()> {
    let changelog = std::fs::read_to_string(repository("CHANGELOG.md"))?;
    let mut old_releases = Vec::new();
    for section in releases(&changelog).skip(1) {
        old_releases.extend(section.split_whitespace().next());
    }
    ensure!(!old_releases.is_empty(), "the changelog has no old release");

    let mut mentions = Vec::new();
    for page in Page::all()? {
        let source = std::fs::read_to_string(&page.path)?;
        let mut header = source.lines().take(HEADER_LINES);
        let is_generated = header.any(|line| line.to_lowercase().contains("generated from"));
        let is_history = HISTORY_PAGES.iter().any(|path| page.path.ends_with(path));
        if is_generated || is_history {
            continue;
        }
        for mention in history_in(&source, &old_releases) {
            mentions.push(format!("{}: {mention}", page.path.display()));
        }
    }
    ensure!(
        mentions.is_empty(),
        "update these versions, or move the text to docs/guides/upgrade.md: {mentions:#?}"
    );
    Ok(())
}

#[test]
fn history_is_found_across_links_and_lines() {
    let text = "From [feature level](feature-levels.md)\n4, or 0.3.0. Not 10.0.3.0/24, a log level \
                or the feature level. [Level 2](feature-levels.md#level-2)";
    assert_eq!(
        history_in(text, &["0.3.0"]),
        ["level 4", "0.3.0", "Level 2"]
    );
}

#[test]
fn each_release_starts_with_its_upgrade_notes_and_is_short() -> anyhow::Result<()> {
    let changelog = std::fs::read_to_string(repository("CHANGELOG.md"))?;
    for section in releases(&changelog) {
        let (release, notes) = section.split_once('\n').unwrap_or((section, ""));
        ensure!(
            notes.trim_start().starts_with("### Upgrade notes\n"),
            "{release} must start with `### Upgrade notes`, which say what an operator must do"
        );
        let words = notes.split_whitespace().count();
        ensure!(
            words <= MAX_WORDS_PER_RELEASE,
            "{release} has {words} words; move details to the pages under docs"
        );
    }
    Ok(())
}

/// Returns the changelog's sections, newest first. Each starts with its version.
fn releases(changelog: &str) -> impl Iterator<Item = &str> {
    changelog.split("\n## ").skip(1)
}

/// Returns the old releases and the numbered levels that a Markdown text names.
fn history_in(text: &str, old_releases: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    let mut previous = "";
    for word in text.split_whitespace() {
        let without_link = word.split_once("](").map_or(word, |(label, _)| label);
        let word = without_link.trim_matches(|letter: char| !letter.is_alphanumeric());
        if old_releases.contains(&word) {
            found.push(word.to_owned());
        } else if previous.eq_ignore_ascii_case("level") && word.parse::<u32>().is_ok() {
            found.push(format!("{previous} {word}"));
        }
        previous = word;
    }
    found
}
