//! The commands that run the clients.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::Version;
use crate::server::{built, java, source};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    OkHttp,
    Jdk,
    Httpx,
    Go,
    Curl,
}

/// Where and how the clients connect.
pub(crate) struct Target {
    pub(crate) version: Version,
    pub(crate) address: SocketAddr,
    pub(crate) tls: Option<TlsPort>,
}

/// A port of `localhost` that leads to the same server over TLS.
pub(crate) struct TlsPort {
    pub(crate) port: u16,
    /// The file of the root certificate.
    pub(crate) root: PathBuf,
}

impl Target {
    pub(crate) fn plain(version: Version, address: SocketAddr) -> Target {
        Target {
            version,
            address,
            tls: None,
        }
    }
}

impl Client {
    pub(crate) const ALL: [Client; 5] =
        [Self::OkHttp, Self::Jdk, Self::Httpx, Self::Go, Self::Curl];

    /// Returns the command that runs a plan, or `None` if this client cannot use the target.
    pub(crate) fn command(self, target: &Target, plan: &Path) -> Option<Vec<PathBuf>> {
        let mut command = match self {
            Self::OkHttp => java("Clients", "okhttp"),
            Self::Jdk => java("Clients", "jdk"),
            Self::Httpx => vec![built("venv/bin/python"), source("python/client.py")],
            Self::Go => vec![built("go"), "client".into()],
            Self::Curl => vec![source("curl")],
        };
        command.push(match target.version {
            Version::Http1 => "1.1".into(),
            Version::Http2 => "2".into(),
        });
        // Without TLS, the JDK reaches HTTP/2 only by an upgrade, which the mesh declines.
        if self == Self::Jdk && target.version == Version::Http2 {
            let tls = target.tls.as_ref()?;
            let url = format!("https://localhost:{}", tls.port);
            command.extend([url.into(), plan.into(), tls.root.clone()]);
        } else {
            command.extend([format!("http://{}", target.address).into(), plan.into()]);
        }
        Some(command)
    }
}
