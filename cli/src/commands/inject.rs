//! `maille inject` and `uninject`: marks for the injector in files that people keep; with `--manual` the sidecar itself, which the controller's binary adds.

use std::path::Path;
use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use xds_api::generated::maille::v1::Document;

use crate::args::ClusterReach;
use crate::args::inject::{Inject, Uninject};
use crate::binaries;
use crate::failure::{Exit, Failure, Outcome};
use crate::inject::{Done, Wish, change};
use crate::kubernetes::Kubernetes;
use crate::printer::{data, say};

use super::documents;
use super::pod::INJECTED;

pub(super) async fn inject(args: &Inject, reach: &ClusterReach) -> Outcome {
    let documents = documents::read(&args.files)?;
    if !args.manual {
        return data(&marked(&documents, Wish::Inject)?);
    }
    let settings = settings(reach).await?;
    let config = Path::new("--config");
    let texts = joined(documents.into_iter().map(|document| document.text));
    data(&controller(&[Path::new("inject"), config, settings.path()], &texts).await?)
}

pub(super) async fn uninject(args: &Uninject) -> Outcome {
    let documents = documents::read(&args.files)?;
    let text = marked(&documents, Wish::Uninject)?;
    if text.contains(INJECTED) {
        return data(&controller(&[Path::new("uninject")], &text).await?);
    }
    data(&text)
}

/// All documents with their marks changed; what was done is told.
fn marked(documents: &[Document], wish: Wish) -> Outcome<String> {
    let mut texts = Vec::new();
    for document in documents {
        let changed = change(&document.text, wish).map_err(|error| {
            Failure::new(Exit::Refused, format!("cannot edit {}", document.file)).caused_by(error)
        })?;
        changed.1.iter().for_each(|done| say(&told(done, wish)));
        texts.push(changed.0);
    }
    Ok(joined(texts))
}

fn told(done: &Done, wish: Wish) -> String {
    let did = match wish {
        Wish::Inject => "injected",
        Wish::Uninject => "uninjected",
    };
    match done.skipped {
        None => format!("{} {did}", done.object),
        Some(why) => format!("{} skipped: {why}", done.object),
    }
}

/// Several files as one text: each begins a document of its own.
fn joined(texts: impl IntoIterator<Item = String>) -> String {
    let mut all = String::new();
    for text in texts {
        if !all.is_empty() {
            let newline = if all.ends_with('\n') { "" } else { "\n" };
            all += newline;
            all += match text.split_whitespace().next() {
                Some("---") => "",
                // Only the end of a document may precede a directive.
                Some("%YAML" | "%TAG") => "...\n",
                _ => "---\n",
            };
        }
        all += &text;
    }
    all
}

/// The configuration of the cluster's controllers, which says what a sidecar there is like.
async fn settings(reach: &ClusterReach) -> Outcome<tempfile::NamedTempFile> {
    let namespace = &reach.control_plane_namespace;
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/maille-config");
    let found = Kubernetes::open(reach).await?.get(&path).await?;
    let text = found
        .as_ref()
        .and_then(|map| map["data"]["controller.yaml"].as_str());
    let text = text.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("ConfigMap maille-config not found in namespace {namespace}"))
            .next("install Maille with `maille install | kubectl apply -f -`, or select another namespace with --control-plane-namespace")
    })?;
    let written = tempfile::NamedTempFile::new().and_then(|file| {
        std::fs::write(file.path(), text)?;
        Ok(file)
    });
    written.map_err(|error| Failure::failed("cannot write a temporary file").caused_by(error))
}

/// Runs the controller's binary over a text. What it reports goes to the terminal.
async fn controller(arguments: &[&Path], text: &str) -> Outcome<String> {
    let binary = binaries::binary("maille-controller")?;
    let failed =
        |error| Failure::failed(format!("cannot run {}", binary.display())).caused_by(error);
    let mut child = Command::new(&binary)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let mut input = child.stdin.take();
    let write = async {
        if let Some(mut input) = input.take() {
            // One that ends early says why itself.
            let _its_own_failure = input.write_all(text.as_bytes()).await;
        }
    };
    let ((), output) = tokio::join!(write, child.wait_with_output());
    let output = output.map_err(failed)?;
    if !output.status.success() {
        let message = format!("maille-controller failed ({})", output.status);
        return Err(Failure::new(Exit::Refused, message));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_become_documents() {
        let check = |texts: &[&str], expected: &str| {
            assert_eq!(
                joined(texts.iter().map(|text| (*text).to_owned())),
                expected
            );
        };
        check(&["a: 1"], "a: 1");
        check(
            &["a: 1", "---\nb: 1\n", "c: 1\n"],
            "a: 1\n---\nb: 1\n---\nc: 1\n",
        );
    }
}
