//! Checks that every link resolves and that the index lists every page.

use anyhow::ensure;
use maille_tests::binaries::repository;

use crate::page::{Page, files};

#[test]
fn every_relative_link_resolves() -> anyhow::Result<()> {
    let mut broken = Vec::new();
    for page in Page::all()? {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.path.clone(),
                file => page.path.with_file_name(file),
            };
            let has_anchor = |target: Page| target.anchors.iter().any(|heading| heading == anchor);
            if !target.exists() || !(anchor.is_empty() || has_anchor(Page::read(&target)?)) {
                broken.push(format!("{}: {link}", page.path.display()));
            }
        }
    }
    ensure!(broken.is_empty(), "broken links: {broken:#?}");
    Ok(())
}

#[test]
fn the_index_lists_every_page() -> anyhow::Result<()> {
    let index = Page::read(&repository("docs/README.md"))?;
    let mut missing = Vec::new();
    for page in Page::all()? {
        if let Ok(name) = page.path.strip_prefix(repository("docs"))
            && page.path != index.path
            && !index.links.iter().any(|link| name == link)
        {
            missing.push(name.to_owned());
        }
    }
    ensure!(missing.is_empty(), "not in docs/README.md: {missing:#?}");
    Ok(())
}

/// Error messages, help texts, charts and comments name pages by their path.
#[test]
fn every_page_that_the_product_names_exists() -> anyhow::Result<()> {
    let mut broken = Vec::new();
    for folder in ["charts", "cli", "controller", "init", "proxy", "xds-api"] {
        for file in files(&repository(folder))? {
            let text = String::from_utf8_lossy(&std::fs::read(&file)?).into_owned();
            let is_in_path = |letter: char| letter.is_alphanumeric() || "/-_.".contains(letter);
            for word in text.split(|letter| !is_in_path(letter)) {
                let path = word.trim_end_matches('.');
                if path.starts_with("docs/") && path.ends_with(".md") && !repository(path).exists()
                {
                    broken.push(format!("{}: {path}", file.display()));
                }
            }
        }
    }
    ensure!(broken.is_empty(), "no such pages: {broken:#?}");
    Ok(())
}
