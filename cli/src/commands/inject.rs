//! `maille inject` and `uninject`: add or remove the injection annotation in manifests. With
//! `--manual`, the controller binary adds the sidecar itself.

use std::path::Path;
use std::process::Stdio;

use cli_core::args::connection::KubernetesArgs;
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::pod::INJECTED_ANNOTATION;
use cli_core::printer::{eprint, print_data};
use cli_core::util::binaries;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use xds_api::generated::maille::v1::Document;

use super::platform;
use crate::args::inject::{Inject, Uninject};
use crate::inject::{EditResult, InjectAction, other_mesh_warnings, rewrite};
use crate::objects::documents;

pub(super) async fn inject(args: &Inject, target: &KubernetesArgs) -> Outcome {
    let documents = documents::read(&args.files)?;
    for document in &documents {
        for warning in other_mesh_warnings(&document.text, !args.manual) {
            eprint(&format!("warning: {warning}"));
        }
    }
    if !args.manual {
        return print_data(&annotate(&documents, InjectAction::Inject)?);
    }
    let config_file = fetch_config(target).await?;
    let config = Path::new("--config");
    let texts = join_documents(documents.into_iter().map(|document| document.text));
    print_data(&run_controller(&[Path::new("inject"), config, config_file.path()], &texts).await?)
}

pub(super) async fn uninject(args: &Uninject) -> Outcome {
    let documents = documents::read(&args.files)?;
    let text = annotate(&documents, InjectAction::Uninject)?;
    if text.contains(INJECTED_ANNOTATION) {
        platform::check_sidecar_removal(std::env::consts::OS)?;
        return print_data(&run_controller(&[Path::new("uninject")], &text).await?);
    }
    print_data(&text)
}

/// Edits the injection annotations in all documents, and reports each edit.
fn annotate(documents: &[Document], action: InjectAction) -> Outcome<String> {
    let mut texts = Vec::new();
    for document in documents {
        let changed = rewrite(&document.text, action).map_err(|error| {
            Failure::new(Exit::Refused, format!("cannot edit {}", document.file)).caused_by(error)
        })?;
        changed
            .1
            .iter()
            .for_each(|edit| eprint(&describe_edit(edit, action)));
        texts.push(changed.0);
    }
    Ok(join_documents(texts))
}

fn describe_edit(edit: &EditResult, action: InjectAction) -> String {
    let verb = match action {
        InjectAction::Inject => "injected",
        InjectAction::Uninject => "uninjected",
    };
    match edit.skipped {
        None => format!("{} {verb}", edit.object),
        Some(reason) => format!("{} skipped: {reason}", edit.object),
    }
}

/// Joins files into one YAML stream, in which each file starts a new document.
fn join_documents(texts: impl IntoIterator<Item = String>) -> String {
    let mut stream = String::new();
    for text in texts {
        if !stream.is_empty() {
            let newline = if stream.ends_with('\n') { "" } else { "\n" };
            stream += newline;
            stream += match text.split_whitespace().next() {
                Some("---") => "",
                // Only the end of a document may precede a directive.
                Some("%YAML" | "%TAG") => "...\n",
                _ => "---\n",
            };
        }
        stream += &text;
    }
    stream
}

/// Writes the controllers' config, which defines the cluster's sidecar, to a temporary file.
async fn fetch_config(target: &KubernetesArgs) -> Outcome<tempfile::NamedTempFile> {
    let namespace = &target.control_plane_namespace;
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/maille-config");
    let found = Kubernetes::open(target).await?.get(&path).await?;
    let text = found
        .as_ref()
        .and_then(|map| map["data"]["controller.yaml"].as_str());
    let text = text.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("ConfigMap maille-config not found in namespace {namespace}"))
            .hint("install Maille with `maille install | kubectl apply -f -`, or select another namespace with --control-plane-namespace")
    })?;
    let file = tempfile::NamedTempFile::new().and_then(|file| {
        std::fs::write(file.path(), text)?;
        Ok(file)
    });
    file.context("cannot write a temporary file")
}

/// Pipes `text` through the controller binary. Its stderr goes to the terminal.
async fn run_controller(arguments: &[&Path], text: &str) -> Outcome<String> {
    let binary = binaries::locate("maille-controller")?;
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
            // If the child exits early, it reports the reason itself.
            let _ignored = input.write_all(text.as_bytes()).await;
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
    fn files_are_joined_as_yaml_documents() {
        let check = |texts: &[&str], expected: &str| {
            assert_eq!(
                join_documents(texts.iter().map(|text| (*text).to_owned())),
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
