//! Generates the CLI reference from `--help`. `UPDATE_DOCS=1` rewrites the pages.

use anyhow::ensure;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::help::Help;

#[test]
fn the_cli_reference_matches_the_help() -> anyhow::Result<()> {
    let pages = ["cli", "cli-controller", "cli-proxy", "cli-init"];
    for (binary, page) in Binaries::get().all().iter().zip(pages) {
        let expected = render(&Help::tree(binary)?);
        let path = repository(&format!("docs/reference/{page}.md"));
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(&path, &expected)?;
        }
        ensure!(
            std::fs::read_to_string(&path)? == expected,
            "{page}.md is out of date; run this test with UPDATE_DOCS=1"
        );
    }
    Ok(())
}

fn render(tree: &[Help]) -> String {
    let (root, subcommands) = (&tree[0], &tree[1..]);
    let mut page = format!(
        "# `{}` command reference\n\n\
         This page is generated from `--help`. Options that subcommands share with the top-level\n\
         command are listed only once.\n\n```text\n{}\n```\n",
        root.command,
        tidy(&root.text)
    );
    let normalize = |option: &String| option.split_whitespace().collect::<Vec<_>>().join(" ");
    let shared: Vec<String> = root.options().iter().map(normalize).collect();
    for help in subcommands {
        let mut text = help.text.clone();
        for option in help.options() {
            if option.contains("-h, --help") || shared.contains(&normalize(&option)) {
                let separator = if option.ends_with("\n\n") { "\n" } else { "" };
                text = text.replacen(&option, separator, 1);
            }
        }
        let (command, text) = (&help.command, tidy(&text));
        page.push_str(&format!("\n## `{command}`\n\n```text\n{text}\n```\n"));
    }
    page
}

/// Removes trailing spaces, repeated empty lines, and headings with nothing below them.
fn tidy(text: &str) -> String {
    let mut lines: Vec<&str> = Vec::new();
    for line in text.lines().map(str::trim_end).rev() {
        let next = lines.iter().rev().find(|next| !next.is_empty());
        let is_heading = line.ends_with(':') && !line.starts_with(' ');
        let is_empty_section = is_heading && next.is_none_or(|next| !next.starts_with(' '));
        if is_heading && lines.last() == Some(&"") && !is_empty_section {
            lines.pop();
        }
        let is_repeated = line.is_empty() && lines.last().is_none_or(|last| last.is_empty());
        if !is_empty_section && !is_repeated {
            lines.push(line);
        }
    }
    lines.reverse();
    lines.join("\n")
}
