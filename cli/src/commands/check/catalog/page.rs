//! Generates the reference page from the catalog. `UPDATE_DOCS=1` rewrites it.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;

use super::{CATALOG, Entry, PAGE, Scope};

const LINE_WIDTH: usize = 100;
const INTRODUCTION: &str = "\
# Checks

This page is generated from the list of checks. Each finding of `maille check` links to its entry
here, and `-o json` has that link under `docs`.

| Result | Meaning | Exit code |
|---|---|---|
| `ok` | The check passed. | 0 |
| `warning` | Something may be wrong. | 0 |
| `unknown` | The check lacked data, and the finding says why. Fix the failed checks first. | 0 |
| `FAILED` | Something is wrong, or a query that the check needs has failed. | 1 |

A check that does not apply to the cluster is omitted.

The table has one row for each group whose checks all pass, and one for each problem. It leaves out
the findings that follow from a failed controller or a lost quorum, and counts them. `--all` prints
every check, as `-o json` always does.
";
/// Each scope, with its heading and when its checks run.
const SECTIONS: [(Scope, &str, &str); 4] = [
    (
        Scope::Pre,
        "Before installation",
        "`maille check --pre` runs these checks.",
    ),
    (
        Scope::Kubernetes,
        "Kubernetes",
        "`maille check` runs these checks if the controllers run on Kubernetes.",
    ),
    (
        Scope::Mesh,
        "Every mesh",
        "`maille check` runs these checks on Kubernetes and on hosts.",
    ),
    (
        Scope::Proxy,
        "Pods",
        "`maille check --proxy` adds these checks.",
    ),
];

fn render() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (scope, heading, introduction) in SECTIONS {
        page += &format!("\n## {heading}\n\n{introduction}\n");
        for entry in CATALOG.iter().filter(|entry| entry.scope == scope) {
            page += &render_entry(entry);
        }
    }
    page
}

fn render_entry(entry: &Entry) -> String {
    let mut summary = format!("Verifies that {}.", entry.verifies);
    summary += &format!(" Its group is `{}`.", entry.group);
    if entry.name != entry.display_name {
        summary += &format!(" Its name in JSON is `{}`.", entry.name);
    }
    format!(
        "\n### {}\n\n{}\n{}{}",
        entry.heading(),
        paragraph("", &summary),
        paragraph("- **Cause:** ", entry.cause),
        paragraph("- **Remedy:** ", entry.remedy),
    )
}

/// Wraps a text, and links its pages. After a `label`, the lines are indented as a list item.
fn paragraph(label: &str, text: &str) -> String {
    let indent = if label.is_empty() { "" } else { "  " };
    let mut wrapped = String::new();
    let mut line = label.to_owned();
    for word in text.split(' ').map(link_page) {
        if line.len() + word.len() > LINE_WIDTH {
            wrapped += &format!("{}\n", line.trim_end());
            line = indent.to_owned();
        }
        line += &format!("{word} ");
    }
    format!("{wrapped}{}\n", line.trim_end())
}

/// Turns the path of a page into a relative link. Returns any other word as it is.
fn link_page(word: &str) -> String {
    let Some(rest) = word.strip_prefix("docs/") else {
        return word.to_owned();
    };
    let target = rest.trim_end_matches(['.', ',']);
    let punctuation = &rest[target.len()..];
    let title = target.split(".md").next().unwrap();
    format!("[{title}](../{target}){punctuation}")
}

#[test]
fn the_reference_of_checks_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let generated = render();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &generated).unwrap();
    }
    assert!(
        generated == std::fs::read_to_string(&path).unwrap_or_default(),
        "{PAGE} is out of date; run this test with UPDATE_DOCS=1 to rewrite it"
    );
}

#[test]
fn every_check_links_to_its_own_entry_with_a_cause_and_a_remedy() {
    let page = render();
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchors = headings.map(|line| line.trim_start_matches(['#', ' ']).replace(' ', "-"));
    let mut unused = BTreeSet::new();
    for anchor in anchors {
        let link = format!("{PAGE}#{}", anchor.to_lowercase());
        assert!(unused.insert(link), "two headings have the anchor {anchor}");
    }
    for entry in CATALOG {
        let name = entry.name;
        assert!(unused.remove(&entry.id.link()), "{name} has no entry");
        for text in [entry.cause, entry.remedy] {
            assert!(text.ends_with('.'), "{name} needs a sentence: {text:?}");
        }
    }
}
