//! Single-layer container images for tests, built by the same script as the product's.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// An image builder.
#[derive(Debug)]
pub struct Image {
    reference: String,
    entrypoint: Vec<String>,
    /// Pairs of source path and destination below the image's root.
    files: Vec<(PathBuf, PathBuf)>,
    /// Pairs of symlink and target.
    links: Vec<(PathBuf, PathBuf)>,
}

impl Image {
    /// Creates an empty image.
    pub fn new(reference: &str, entrypoint: &[&str]) -> Image {
        Image {
            reference: reference.to_owned(),
            entrypoint: entrypoint.iter().map(ToString::to_string).collect(),
            files: Vec::new(),
            links: Vec::new(),
        }
    }

    /// Adds a file.
    #[must_use]
    pub fn file(mut self, from: &Path, to: &str) -> Image {
        self.files.push((from.to_owned(), to.into()));
        self
    }

    /// Adds a local program and its shared libraries, at the loader's paths. Fails if `ldd` does.
    pub fn program(mut self, from: &Path, to: &str) -> anyhow::Result<Image> {
        let output = Command::new("ldd").arg(from).output()?;
        ensure!(
            output.status.success(),
            "ldd {}: {output:?}",
            from.display()
        );
        let output = String::from_utf8(output.stdout)?;
        let libraries = output.split_ascii_whitespace();
        for library in libraries.filter(|word| word.starts_with('/')) {
            let dest = library.trim_start_matches('/');
            self.files.push((library.into(), dest.into()));
        }
        Ok(self.file(from, to))
    }

    /// Adds busybox and a link for each applet. Fails if `busybox --list` does.
    pub fn busybox(mut self, busybox: &Path) -> anyhow::Result<Image> {
        let output = Command::new(busybox).arg("--list").output()?;
        ensure!(output.status.success(), "busybox --list: {}", output.status);
        for applet in String::from_utf8(output.stdout)?.lines() {
            if applet != "busybox" {
                let link = Path::new("bin").join(applet);
                self.links.push((link, "busybox".into()));
            }
        }
        Ok(self.file(busybox, "bin/busybox"))
    }

    /// Builds the archive `<directory>/<name>.tar`. Fails if a file cannot be read or written.
    pub fn archive(&self, directory: &Path) -> anyhow::Result<PathBuf> {
        std::fs::create_dir_all(directory)?;
        let root = tempfile::tempdir_in(directory)?;
        for (from, to) in &self.files {
            let to = root.path().join(to);
            std::fs::create_dir_all(to.parent().context("the path is below the root")?)?;
            std::fs::copy(from, &to).with_context(|| format!("copying {}", from.display()))?;
        }
        for (link, target) in &self.links {
            let link = root.path().join(link);
            std::fs::create_dir_all(link.parent().context("the path is below the root")?)?;
            symlink(target, link)?;
        }
        let temporary = root.path().join("tmp");
        std::fs::create_dir_all(&temporary)?;
        std::fs::set_permissions(&temporary, PermissionsExt::from_mode(0o1777))?;
        std::fs::set_permissions(root.path(), PermissionsExt::from_mode(0o755))?;
        let name = self.reference.replace(['/', ':'], "-");
        let archive = directory.join(format!("{name}.tar"));
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/packaging/oci");
        let status = Command::new(script)
            .arg(root.path())
            .arg(&self.reference)
            .arg(&archive)
            .args(&self.entrypoint)
            .status()?;
        ensure!(
            status.success(),
            "cannot build the image {}: {status}",
            self.reference
        );
        Ok(archive)
    }
}
