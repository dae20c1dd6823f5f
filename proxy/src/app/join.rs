//! What the configuration says of the way to the control plane: the join token and the controllers.

use crate::config::{Config, HostPort, JoinToken as Where, Pod};
use crate::control_plane::Controllers;
use crate::files::{self, Format};
use crate::identity::{Joining, Projected, Tokens};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use xds_api::join_token::{JoinToken, JoinTokenError};

/// What is stored of the last join token: a line for each controller that it names.
const NAMED: Format = Format {
    magic: *b"MAILLECO",
    version: 1,
};

/// There is no way to the control plane.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token's file cannot be read.
    #[error(
        "cannot read the join token from {path}; make the sidecar's user the owner of the file (with the Debian packages: `chown maille-proxy:`)"
    )]
    File {
        /// joinTokenFile.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The text is no token.
    #[error("invalid join token")]
    Token(#[from] JoinTokenError),
    /// The token names a controller that cannot be one.
    #[error("the join token contains an invalid controller address {address:?}: {problem}")]
    Address {
        /// What it names.
        address: String,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// Neither the configuration nor a token names a controller.
    #[error(
        "no controller is configured and there is no join token; write the output of `maille token create` to the path in joinTokenFile, or set controllers"
    )]
    NoControllers,
}

/// How a first certificate is got, and whom to ask. A token's file may be gone once there is a certificate.
pub(super) fn join(config: &Config) -> Result<(Joining, Controllers), JoinError> {
    if let Some(pod) = &config.pod {
        let joining = Joining::Pod(projected(config, pod));
        return Ok((joining, known(config, config.controllers.clone())));
    }
    let token = match &config.join_token {
        None => None,
        Some(Where::Inline(text)) => Some(text.parse()?),
        Some(Where::File(path)) => read(path)?,
    };
    let mut controllers = config.controllers.clone();
    if controllers.is_empty() {
        controllers = named(token.as_ref(), &config.data_directory.join("controllers"))?;
    }
    if controllers.is_empty() {
        return Err(JoinError::NoControllers);
    }
    Ok((Joining::Once(token), known(config, controllers)))
}

/// The controllers that the token names; where that is gone, for it is good once, those that it has named.
fn named(token: Option<&JoinToken>, stored: &Path) -> Result<Vec<HostPort>, JoinError> {
    let Some(token) = token else {
        let text = files::read(stored, NAMED).unwrap_or_else(|error| {
            let error = &error as &dyn Error;
            tracing::warn!(
                error,
                "cannot read the controller addresses saved from the join token"
            );
            None
        });
        let text = String::from_utf8(text.unwrap_or_default()).unwrap_or_default();
        return text.lines().map(address).collect();
    };
    let named = token.controllers.iter().map(|named| address(named));
    let named = named.collect::<Result<_, _>>()?;
    if let Err(error) = files::write(stored, NAMED, token.controllers.join("\n").as_bytes()) {
        let error = &error as &dyn Error;
        tracing::warn!(
            error,
            "cannot save the controller addresses; a restart will need the join token file"
        );
    }
    Ok(named)
}

fn known(config: &Config, controllers: Vec<HostPort>) -> Controllers {
    Controllers::new(controllers)
        .known_by(&config.controller_resolvers)
        .kept_in(config.data_directory.join("members"))
}

fn projected(config: &Config, pod: &Pod) -> Projected {
    // Both are there where a pod is: the configuration has seen to that.
    let trust_domain = config.trust_domain.as_deref().unwrap_or_default();
    let account = config.workload.service_account.as_ref();
    let account = account.map_or("", |account| account.as_str());
    Projected {
        identity: format!(
            "spiffe://{trust_domain}/ns/{}/sa/{account}",
            config.workload.namespace
        ),
        token: pod.token.clone(),
        roots: pod.roots.clone(),
    }
}

/// The same for one of several workloads: its token is found when it is needed, and the controllers are in the configuration.
pub(super) fn join_among_others(config: &Config) -> Result<(Joining, Controllers), JoinError> {
    let joining = match &config.join_token {
        None => Joining::Again(Box::new(NoToken)),
        // What stands in the configuration itself does not heal.
        Some(Where::Inline(text)) => Joining::Again(Box::new(Inline(text.parse()?))),
        Some(Where::File(path)) => Joining::Again(Box::new(InFile(path.clone()))),
    };
    Ok((joining, known(config, config.controllers.clone())))
}

#[derive(Debug)]
struct NoToken;

#[derive(Debug)]
struct Inline(JoinToken);

#[derive(Debug)]
struct InFile(PathBuf);

impl Tokens for NoToken {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn Error + Send + Sync>> {
        Ok(None)
    }
}

impl Tokens for Inline {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn Error + Send + Sync>> {
        Ok(Some(self.0.clone()))
    }
}

impl Tokens for InFile {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn Error + Send + Sync>> {
        let Self(path) = self;
        match std::fs::read_to_string(path) {
            Ok(text) => {
                let wrong = |error: JoinTokenError| format!("{}: {error}", path.display());
                Ok(Some(text.parse().map_err(wrong)?))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", path.display()).into()),
        }
    }
}

fn read(path: &PathBuf) -> Result<Option<JoinToken>, JoinError> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.parse()?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::info!(path = %path.display(), "no join token found; a stored certificate is required");
            Ok(None)
        }
        Err(source) => Err(JoinError::File {
            path: path.clone(),
            source,
        }),
    }
}

fn address(address: &str) -> Result<HostPort, JoinError> {
    address.parse().map_err(|problem| JoinError::Address {
        address: address.to_owned(),
        problem,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn the_controllers_that_the_release_stored_are_read() {
        let directory = crate::testing::released_data_directory();
        let check = |found: Vec<HostPort>| {
            let mut found: Vec<String> = found.iter().map(HostPort::to_string).collect();
            found.sort();
            assert_eq!(
                found,
                [1, 2, 3].map(|host| format!("127.61.16.{host}:4700"))
            );
        };
        check(named(None, &directory.join("controllers")).unwrap());
        let members = Controllers::new(Vec::new()).kept_in(directory.join("members"));
        check(members.shuffled().await);
    }

    #[test]
    fn controllers_are_known_when_the_token_that_named_them_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        let text = format!(
            "{{joinTokenFile: {}, dataDir: {}, workload: {{namespace: shop, name: web-1, addresses: [10.0.0.11]}}}}",
            file.display(),
            directory.path().display()
        );
        let config: Config = text.parse().unwrap();
        let known = || join(&config).map(|(_, controllers)| controllers.to_string());
        assert!(matches!(known(), Err(JoinError::NoControllers)));
        let token = JoinToken {
            id: "t1".to_owned(),
            secret: vec![7; 32],
            spiffe_id: "spiffe://mesh.test/ns/shop/sa/web".to_owned(),
            controllers: vec!["c1:4700".to_owned(), "[fd00::2]:4700".to_owned()],
            roots_sha256: vec![[9; 32]],
        };
        std::fs::write(&file, token.to_string()).unwrap();
        assert_eq!(known().unwrap(), "c1:4700, [fd00::2]:4700");
        std::fs::remove_file(&file).unwrap();
        assert_eq!(known().unwrap(), "c1:4700, [fd00::2]:4700");
    }
}
