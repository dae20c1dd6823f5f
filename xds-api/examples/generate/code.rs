//! Code generation from `proto/`, shared by the `generate` example and the up-to-date test.

use std::error::Error;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use prost::Message;

/// The file that nests the packages in modules; `src/generated.rs` includes it.
const TREE: &str = "tree.rs";

/// The encoded `FileDescriptorSet`, for reading messages by reflection.
const DESCRIPTORS: &str = "descriptors.bin";

/// Compiles the `.proto` files under `protos` into the existing directory `target`: one Rust file
/// per package, plus the descriptors.
///
/// Maps are `BTreeMap`, for a deterministic encoding. Byte fields are `Bytes`, to share payloads.
/// The well-known types also come from `protos`, so that `Any.value` is `Bytes` too.
pub(crate) fn generate(protos: &Path, target: &Path) -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    collect_protos(protos, &mut files)?;
    files.sort();
    let descriptors = protox::compile(&files, [protos])?;
    let mut stripped = descriptors.clone();
    stripped
        .file
        .iter_mut()
        .for_each(|file| file.source_code_info = None);
    std::fs::write(target.join(DESCRIPTORS), stripped.encode_to_vec())?;
    let mut config = tonic_prost_build::Config::new();
    config
        .enable_type_names()
        .type_name_domain(["."], "type.googleapis.com");
    tonic_prost_build::configure()
        .out_dir(target)
        .include_file(TREE)
        .codec_path("crate::codec::CompactCodec")
        .btree_map(".")
        .bytes(".")
        .compile_well_known_types(true)
        .compile_fds_with_config(descriptors, config)?;
    Ok(nest_packages(target)?)
}

/// Moves each package into the folder of its `.proto` files, such as `envoy/config/core/v3.rs`.
fn nest_packages(target: &Path) -> io::Result<()> {
    let flat = std::fs::read_to_string(target.join(TREE))?;
    let mut tree = flat.clone();
    for package in flat.split('"').filter_map(|it| it.strip_suffix(".rs")) {
        let (old, new) = (
            format!("{package}.rs"),
            package.replace("r#", "").replace('.', "/") + ".rs",
        );
        let path = target.join(&new);
        std::fs::create_dir_all(path.parent().unwrap_or(target))?;
        std::fs::rename(target.join(&old), path)?;
        tree = tree.replace(&format!("\"{old}\""), &format!("\"{new}\""));
    }
    std::fs::write(target.join(TREE), tree)
}

/// Collects the `.proto` files under `dir`, recursively.
fn collect_protos(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_protos(&path, files)?;
        } else if path.extension() == Some(OsStr::new("proto")) {
            files.push(path);
        }
    }
    Ok(())
}
