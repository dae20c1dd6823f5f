//! Scrubs the collected files in memory, and writes them as a gzipped tar archive.

use std::path::Path;

use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::collector::{Collected, Omission};
use super::scrub::Scrubber;

/// Fails if the archive could not be created, before the user has waited for its content.
pub(super) fn check_destination(file: &Path) -> Outcome {
    if file.symlink_metadata().is_ok() {
        let message = format!("{} already exists", file.display());
        return Err(Failure::new(Exit::Refused, message).hint("pass the name of a new file"));
    }
    temporary_file(file).map(drop)
}

/// Writes the files below the folder `root`, and returns the omissions that it listed.
pub(super) fn write(
    file: &Path,
    root: &str,
    time: Timestamp,
    collected: Collected,
) -> Outcome<Vec<Omission>> {
    let context = format!("cannot write {}", file.display());
    let scrubber = Scrubber::new(collected.allow_list.secrets())?;
    let mut archive = tar::Builder::new(GzEncoder::new(
        temporary_file(file)?,
        Compression::default(),
    ));
    let mut append = |path: &str, text: String| {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(time.as_second().unsigned_abs());
        archive
            .append_data(&mut header, format!("{root}/{path}"), text.as_bytes())
            .context(&context)
    };
    let mut omissions = collected.omissions;
    for omission in &mut omissions {
        omission.reason = scrubber.text(&omission.reason).replace('\n', "; ");
    }
    omissions.sort();
    omissions.dedup();
    append("missing.json", format!("{:#}\n", json!(omissions)))?;
    for (path, text) in collected.files {
        let text = match serde_json::from_str::<Value>(&text) {
            Ok(mut value) if path.ends_with(".json") => {
                scrubber.json(&mut value);
                format!("{value:#}\n")
            }
            _ => scrubber.text(&text),
        };
        append(&path, text)?;
    }
    let temporary = archive
        .into_inner()
        .and_then(GzEncoder::finish)
        .context(&context)?;
    temporary.persist_noclobber(file).context(context)?;
    Ok(omissions)
}

/// Creates a file beside `file` that only its owner can read.
fn temporary_file(file: &Path) -> Outcome<NamedTempFile> {
    let created = NamedTempFile::new_in(file.parent().unwrap_or(file));
    let created = created.context(format!("cannot create {}", file.display()));
    created.map_err(|failure| failure.hint("pass a file in a directory that you can write to"))
}
