//! The product's binaries. `cargo test` does not build sibling packages' binaries, so this module
//! does, once per process.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A released version, which the tests guard and upgrade from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Release {
    /// The name in the changelog. The binaries of 0.2.0 report the version 0.1.0.
    pub version: &'static str,
    /// The highest feature level that the release supports.
    pub level: u32,
}

impl Release {
    pub const V0_1_0: Release = Release {
        version: "0.1.0",
        level: 1,
    };
    pub const V0_2_0: Release = Release {
        version: "0.2.0",
        level: 2,
    };
    pub const V0_3_0: Release = Release {
        version: "0.3.0",
        level: 3,
    };
    pub const V0_4_0: Release = Release {
        version: "0.4.0",
        level: 4,
    };
    pub const V0_5_0: Release = Release {
        version: "0.5.0",
        level: 5,
    };
    /// Every release, oldest first.
    pub const ALL: [Release; 5] = [
        Release::V0_1_0,
        Release::V0_2_0,
        Release::V0_3_0,
        Release::V0_4_0,
        Release::V0_5_0,
    ];
    /// The newest release.
    pub const LAST: Release = Release::ALL[Release::ALL.len() - 1];
    /// The newest release whose meshes and proxies this version no longer serves.
    pub const BEFORE_LAST: Release = Release::ALL[Release::ALL.len() - 2];

    /// Resolves a path in the recording of the release's stored state and public surface.
    pub fn recording(self, path: &str) -> PathBuf {
        repository(&format!("tests/fixtures/releases/{}/{path}", self.version))
    }

    /// Resolves a path in the release's source tree, such as that of a chart.
    ///
    /// # Panics
    /// If `tests/peers/fetch released` has not unpacked it.
    pub fn source(self, path: &str) -> PathBuf {
        peer("released", &format!("released/{}/source", self.version)).join(path)
    }
}

/// The four binaries of one build.
#[derive(Debug)]
pub struct Binaries {
    directory: PathBuf,
}

impl Binaries {
    /// Returns the binaries under test: those in the directory `MAILLE_BIN`, else those of this
    /// checkout, which cargo first brings up to date.
    ///
    /// # Panics
    /// If the build fails.
    pub fn get() -> &'static Binaries {
        static BUILT: OnceLock<Binaries> = OnceLock::new();
        BUILT.get_or_init(|| Binaries {
            directory: std::env::var_os("MAILLE_BIN").map_or_else(build, PathBuf::from),
        })
    }

    /// Returns the binaries of one of the last two releases.
    ///
    /// # Panics
    /// If `tests/peers/fetch released` has not built them.
    pub fn released(release: Release) -> Binaries {
        Binaries {
            directory: peer("released", &format!("released/{}", release.version)),
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the paths of all four binaries.
    pub fn all(&self) -> [PathBuf; 4] {
        [self.cli(), self.controller(), self.proxy(), self.init()]
    }

    /// `maille-controller`.
    pub fn controller(&self) -> PathBuf {
        self.directory.join("maille-controller")
    }

    /// `maille-proxy`.
    pub fn proxy(&self) -> PathBuf {
        self.directory.join("maille-proxy")
    }

    /// `maille-init`.
    pub fn init(&self) -> PathBuf {
        self.directory.join("maille-init")
    }

    /// `maille`.
    pub fn cli(&self) -> PathBuf {
        self.directory.join("maille")
    }

    /// The program that `make demo-kubernetes` runs. Releases do not include it.
    pub fn demo_kubernetes(&self) -> PathBuf {
        self.directory.join("examples/demo-kubernetes")
    }

    /// Returns Envoy 1.40, as downloaded by `tests/peers/fetch envoy`. Panics if it is missing.
    pub fn envoy(&self) -> PathBuf {
        std::env::var_os("ENVOY").map_or_else(|| peer("envoy", "envoy"), PathBuf::from)
    }

    /// Returns the program and first arguments of a proxyless gRPC app. Panics if it is missing.
    pub fn grpc(&self, library: GrpcLibrary) -> (PathBuf, Vec<OsString>) {
        match library {
            GrpcLibrary::C => {
                let script = repository("tests/peers/grpc/peer.py");
                (peer("grpc", "grpc-venv/bin/python"), vec![script.into()])
            }
            GrpcLibrary::Go => (peer("grpc-go", "grpc-go"), Vec::new()),
            GrpcLibrary::Java => {
                let directory = peer("grpc-java", "grpc-java");
                let class_path = format!("{0}:{0}/*", directory.display());
                // Without the optimizing compiler, a short run takes less CPU time.
                let arguments = ["-XX:TieredStopAtLevel=1", "-cp", &class_path, "Peer"];
                ("java".into(), arguments.map(OsString::from).into())
            }
            GrpcLibrary::Js => {
                let directory = repository("tests/peers/grpc-js");
                assert!(
                    directory.join("node_modules").exists(),
                    "grpc-js is not installed; run tests/peers/fetch grpc-js"
                );
                ("node".into(), vec![directory.join("peer.js").into()])
            }
        }
    }
}

/// A gRPC implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrpcLibrary {
    /// gRPC C-core, through Python.
    C,
    /// grpc-go.
    Go,
    /// grpc-java.
    Java,
    /// grpc-js, on Node.js.
    Js,
}

/// Resolves a path relative to the root of the repository.
pub fn repository(path: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    root.expect("this crate is a member of the workspace")
        .join(path)
}

/// Returns a file below `target/peers`, which `tests/peers/fetch <name>` creates.
///
/// # Panics
/// If the file does not exist.
pub fn peer(name: &str, file: &str) -> PathBuf {
    let path = repository("target/peers").join(file);
    assert!(
        path.exists(),
        "{} does not exist; run tests/peers/fetch {name}",
        path.display()
    );
    path
}

/// Builds the binaries in the profile of the running test, and returns their directory.
fn build() -> PathBuf {
    let exe = std::env::current_exe().expect("a running program has a path");
    let is_profile = |path: &&Path| path.ends_with("debug") || path.ends_with("release");
    let directory = exe.ancestors().skip(1).find(is_profile);
    let directory = directory.expect("cargo puts tests below the profile's directory");
    // The same selection as in the Makefile, so that features unify alike and nothing is rebuilt.
    let selection = if directory.ends_with("release") {
        ["--bins", "--release"]
    } else {
        ["--bins", "--examples"]
    };
    let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--quiet", "--workspace"])
        .args(selection)
        .current_dir(repository(""))
        .status()
        .expect("cargo has started this test, so it exists");
    assert!(status.success(), "cannot build the binaries: {status}");
    directory.to_owned()
}
