//! Starts the servers.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use maille_tests::binaries::{peer, repository};
use maille_tests::process::Process;
use maille_tests::{ports, wait};

use crate::{TIMEOUT, Version};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stack {
    Tomcat,
    Jetty,
    Go,
    Node,
    Gunicorn,
    Apache,
    Nginx,
}

/// A running server.
pub(crate) struct Server {
    /// One address for each version that it supports.
    pub(crate) ports: Vec<(Version, SocketAddr)>,
    pub(crate) process: Process,
}

impl Server {
    /// Starts a server of the files in `directory`, and waits until it listens.
    pub(crate) async fn start(stack: Stack, directory: &Path) -> anyhow::Result<Server> {
        let mut ports = vec![
            (Version::Http1, ports::free()),
            (Version::Http2, ports::free()),
        ];
        let arguments = [
            directory.display().to_string(),
            ports[0].1.port().to_string(),
            ports[1].1.port().to_string(),
        ];
        let mut command = match stack {
            Stack::Tomcat => java("Servers", "tomcat"),
            Stack::Jetty => java("Servers", "jetty"),
            Stack::Go => vec![built("go"), "server".into()],
            Stack::Node => vec!["node".into(), source("server.mjs")],
            Stack::Gunicorn => vec![built("venv/bin/python"), source("python/server.py")],
            // Apache signals its whole process group when it stops. This option gives it its own.
            Stack::Apache => vec![
                "/usr/sbin/apache2".into(),
                "-DNO_DETACH".into(),
                "-f".into(),
            ],
            Stack::Nginx => vec!["/usr/sbin/nginx".into(), "-c".into()],
        };
        match stack {
            Stack::Apache => {
                command.push(configure("apache.conf", &arguments)?);
                ports.retain(|(version, _)| *version == Version::Http1);
            }
            Stack::Nginx => command.push(configure("nginx.conf", &arguments)?),
            _ => command.extend(arguments.map(PathBuf::from)),
        }

        let mut process = Process::start("server", directory, &command[0], &command[1..])?;
        for (_, address) in &ports {
            wait::until("the server listens", TIMEOUT, async || {
                process.ensure_alive()?;
                anyhow::Ok(tokio::net::TcpStream::connect(address).await?)
            })
            .await?;
        }
        Ok(Server { ports, process })
    }
}

/// Writes a configuration file with a server's arguments into its directory, and returns the path.
fn configure(name: &str, arguments: &[String; 3]) -> anyhow::Result<PathBuf> {
    let [directory, http1, http2] = arguments;
    let text = std::fs::read_to_string(source(name))?
        .replace("@DIRECTORY@", directory)
        .replace("@HTTP1_PORT@", http1)
        .replace("@HTTP2_PORT@", http2);
    let path = Path::new(directory).join(name);
    std::fs::write(&path, text)?;
    Ok(path)
}

pub(crate) fn source(file: &str) -> PathBuf {
    repository("tests/peers/http-stacks").join(file)
}

pub(crate) fn built(file: &str) -> PathBuf {
    peer("http-stacks", &format!("http-stacks/{file}"))
}

/// Returns the command that runs one of the stacks of a Java class.
pub(crate) fn java(class: &str, stack: &str) -> Vec<PathBuf> {
    let class_path = format!("{0}:{0}/*", built("java").display());
    // With these, a short run takes less CPU time.
    let options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];
    let words = [
        "java",
        options[0],
        options[1],
        "-cp",
        &class_path,
        class,
        stack,
    ];
    words.map(PathBuf::from).into()
}
