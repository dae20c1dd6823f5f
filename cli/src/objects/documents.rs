//! Reads the inputs of `-f`: files, directories and standard input.

use std::path::{Path, PathBuf};

use cli_core::failure::{Exit, Failure, Outcome};
use xds_api::generated::maille::v1 as api;
use xds_api::text::{self, MAX_INPUT_BYTES};

/// Reads the inputs in the order given, and the files of a directory in name order.
///
/// # Errors
/// Fails if an input is missing, empty, too large, or not text.
pub(crate) fn read(names: &[PathBuf]) -> Outcome<Vec<api::Document>> {
    let mut documents = Vec::new();
    for name in names {
        if name == Path::new("-") {
            documents.push(read_stdin()?);
        } else if name.is_dir() {
            documents.extend(read_dir(name)?);
        } else {
            documents.push(read_file(name)?);
        }
    }
    let size = documents
        .iter()
        .map(|document| document.text.len())
        .sum::<usize>();
    if size > MAX_INPUT_BYTES {
        let message = format!(
            "the input is {size} bytes, over the limit of {MAX_INPUT_BYTES} bytes per write"
        );
        return Err(
            Failure::new(Exit::Refused, message).hint("split it and apply the parts separately")
        );
    }
    Ok(documents)
}

fn read_stdin() -> Outcome<api::Document> {
    let text = text::read_from(std::io::stdin().lock())
        .map_err(|error| read_error(Path::new("standard input"), error))?;
    Ok(api::Document {
        file: "-".into(),
        text,
    })
}

fn read_dir(name: &Path) -> Outcome<Vec<api::Document>> {
    let mut paths = sorted_entries(name)?;
    paths.retain(|path| is_manifest(path));
    if paths.is_empty() {
        let message = format!(
            "{} contains no *.yaml, *.yml or *.json files",
            name.display()
        );
        return Err(Failure::new(Exit::NotFound, message)
            .hint("pass -R to search subdirectories, where the command has that flag"));
    }
    paths.iter().map(|path| read_file(path)).collect()
}

pub(super) fn sorted_entries(directory: &Path) -> Outcome<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory);
    let paths = entries.and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = paths.map_err(|error| read_error(directory, error))?;
    paths.sort();
    Ok(paths)
}

pub(super) fn is_manifest(path: &Path) -> bool {
    let is_supported = |extension| matches!(extension, "yaml" | "yml" | "json");
    path.is_file()
        && path
            .extension()
            .and_then(|extension| extension.to_str())
            .is_some_and(is_supported)
}

fn read_file(name: &Path) -> Outcome<api::Document> {
    let text = text::read(name).map_err(|error| read_error(name, error))?;
    Ok(api::Document {
        file: name.display().to_string(),
        text,
    })
}

fn read_error(name: &Path, error: std::io::Error) -> Failure {
    let exit = match error.kind() {
        std::io::ErrorKind::NotFound => Exit::NotFound,
        std::io::ErrorKind::FileTooLarge => Exit::Refused,
        _ => Exit::Failed,
    };
    Failure::new(exit, format!("cannot read {}", name.display())).caused_by(error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn directory_manifests_are_read_in_name_order() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["b.yaml", "a.json", "c.txt", "d.yml"] {
            std::fs::write(folder.path().join(name), name).unwrap();
        }
        let documents = read(&[folder.path().to_path_buf()]).unwrap();
        let texts = documents
            .iter()
            .map(|document| document.text.as_str())
            .collect::<Vec<_>>();
        assert_eq!(texts, ["a.json", "b.yaml", "d.yml"]);
    }

    #[test]
    fn error_names_the_unreadable_input() {
        let check = |name: PathBuf, exit: Exit| {
            let failure = read(std::slice::from_ref(&name)).unwrap_err();
            assert_eq!(failure.exit(), exit);
            assert!(
                failure.to_string().contains(&name.display().to_string()),
                "{failure}"
            );
        };
        check(PathBuf::from("/nonexistent/a.yaml"), Exit::NotFound);
        let folder = tempfile::tempdir().unwrap();
        check(folder.path().to_path_buf(), Exit::NotFound);
    }
}
