//! Markdown pages, parsed as far as the tests need them.

use std::path::{Path, PathBuf};

use anyhow::Context;
use maille_tests::binaries::repository;
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) path: PathBuf,
    /// The anchor of each heading, as GitHub derives it.
    pub(crate) anchors: Vec<String>,
    /// The targets of links and images.
    pub(crate) links: Vec<String>,
    pub(crate) blocks: Vec<Block>,
}

/// A fenced code block.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) language: String,
    pub(crate) text: String,
    /// The anchor of the heading above it.
    pub(crate) section: String,
    /// The word in a comment `<!-- check: WORD -->` before it.
    pub(crate) check: Option<String>,
}

impl Page {
    /// Reads the pages at the top of the repository and everything below `docs`.
    pub(crate) fn all() -> anyhow::Result<Vec<Page>> {
        let mut paths = files(&repository("docs"))?;
        for entry in std::fs::read_dir(repository(""))? {
            paths.push(entry?.path());
        }
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
        paths.iter().map(|path| Page::read(path)).collect()
    }

    pub(crate) fn read(path: &Path) -> anyhow::Result<Page> {
        let source = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let mut page = Page {
            path: path.to_owned(),
            ..Page::default()
        };
        let (mut text, mut language, mut check) = (String::new(), String::new(), None);
        for event in Parser::new_ext(&source, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(kind)) => {
                    text.clear();
                    language = match kind {
                        CodeBlockKind::Fenced(language) => language.into_string(),
                        CodeBlockKind::Indented => String::new(),
                    };
                }
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::Html(html) => {
                    let word = html.trim().strip_prefix("<!-- check: ");
                    check = word.map(|word| word.trim_end_matches(" -->").to_owned());
                }
                Event::End(TagEnd::Heading(_)) => page.anchors.push(anchor(&text)),
                Event::End(TagEnd::CodeBlock) => page.blocks.push(Block {
                    language: language.clone(),
                    text: text.clone(),
                    section: page.anchors.last().cloned().unwrap_or_default(),
                    check: check.take(),
                }),
                _ => {}
            }
        }
        Ok(page)
    }

    pub(crate) fn blocks_in(&self, language: &str) -> impl Iterator<Item = &Block> {
        let blocks = self.blocks.iter();
        blocks.filter(move |block| block.language == language)
    }
}

fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
    anchor
}

/// Lists all files below a directory.
pub(crate) fn files(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}
