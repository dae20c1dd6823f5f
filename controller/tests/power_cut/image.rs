//! ext4 disk images, mounted on loop devices. Guards clean up however the test exits.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tempfile::TempDir;

/// Many times the space needed for the log segments, sled's file and two snapshots.
const IMAGE_BYTES: u64 = 96 << 20;

/// A temporary directory of disk images. It must outlive their mounts.
#[derive(Debug)]
pub struct ImageDir {
    temp_dir: TempDir,
}

/// An image that is not mounted.
#[derive(Debug)]
pub struct Image {
    path: PathBuf,
}

/// A mounted image. Dropping it unmounts the image and releases its loop device.
#[derive(Debug)]
pub struct MountedImage {
    point: PathBuf,
    image: PathBuf,
}

impl ImageDir {
    /// Creates the template image and checks that mounting works on this machine.
    ///
    /// Fails without permission to mount, a loop device or `mkfs.ext4`.
    pub fn open() -> anyhow::Result<Self> {
        // Use the test binary's directory, which is on a real disk rather than a tmpfs.
        let exe = std::env::current_exe()?;
        let exe_dir = exe
            .parent()
            .context("the executable has no parent directory")?;
        let temp_dir = tempfile::Builder::new()
            .prefix("power-cut-")
            .tempdir_in(exe_dir)?;
        let images = Self { temp_dir };
        let template = images.template();
        File::create(&template)?.set_len(IMAGE_BYTES)?;
        run("mkfs.ext4", &["-q", "-F", &template.to_string_lossy()])?;
        drop(images.create("probe")?.mount()?);
        Ok(images)
    }

    fn template(&self) -> PathBuf {
        self.temp_dir.path().join("template.img")
    }

    /// Creates an image with an empty file system.
    pub fn create(&self, name: &str) -> anyhow::Result<Image> {
        self.copy(&self.template(), name)
    }

    /// Simulates a power cut by copying the block device under a mounted file system.
    pub fn cut(&self, mounted: &MountedImage, name: &str) -> anyhow::Result<Image> {
        self.copy(&mounted.image, name)
    }

    fn copy(&self, from: &Path, name: &str) -> anyhow::Result<Image> {
        let path = self.temp_dir.path().join(format!("{name}.img"));
        run(
            "cp",
            &[
                "--sparse=always",
                &from.to_string_lossy(),
                &path.to_string_lossy(),
            ],
        )?;
        Ok(Image { path })
    }
}

impl Image {
    /// Mounts the image, which makes ext4 replay its journal.
    pub fn mount(self) -> anyhow::Result<MountedImage> {
        let point = self.path.with_extension("mount");
        fs::create_dir_all(&point)?;
        let (image, mount_point) = (self.path.to_string_lossy(), point.to_string_lossy());
        // The kernel releases the loop device on unmount.
        run("mount", &["-t", "ext4", "-o", "loop", &image, &mount_point])?;
        Ok(MountedImage {
            point,
            image: self.path.clone(),
        })
    }
}

impl MountedImage {
    /// Returns the store's data directory.
    pub fn data(&self) -> PathBuf {
        self.point.join("data")
    }
}

impl Drop for MountedImage {
    fn drop(&mut self) {
        let point = self.point.to_string_lossy().into_owned();
        let result = run("umount", &[&point]).or_else(|_| run("umount", &["--lazy", &point]));
        if let Err(error) = result {
            eprintln!("{point} could not be unmounted: {error:#}");
            return;
        }
        if let Err(error) = fs::remove_file(&self.image) {
            eprintln!("{} could not be removed: {error}", self.image.display());
        }
    }
}

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program)
        .args(arguments)
        .output()
        .with_context(|| format!("starting {program}"))?;
    ensure!(
        output.status.success(),
        "{program} {}: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}
