//! Resolves the join token and the controller addresses from the configuration.

use proxy_control::controllers::Controllers;
use proxy_control::identity::{JoinMethod, PodIdentity, TokenSource};
use proxy_core::config::{Config, HostPort, JoinTokenSource as Where, PodConfig};
use proxy_core::util::files;
use proxy_core::util::files::FileFormat;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use xds_api::join_token::{JoinToken, JoinTokenError};

/// The format of the file that saves the last join token's controllers, one per line.
const CONTROLLERS_FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLECO",
    version: 1,
};

/// The configuration provides no way to reach the control plane.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token file cannot be read.
    #[error(
        "cannot read the join token from {path}; make the sidecar's user the owner of the file (with the Debian packages: `chown maille-proxy:`)"
    )]
    File {
        /// The value of `joinTokenFile`.
        path: PathBuf,
        source: io::Error,
    },
    /// The token cannot be parsed.
    #[error("invalid join token")]
    Token(#[from] JoinTokenError),
    /// The token contains an invalid controller address.
    #[error("the join token contains an invalid controller address {address:?}: {problem}")]
    Address {
        address: String,
        problem: &'static str,
    },
    /// Neither the configuration nor a token names a controller.
    #[error(
        "no controller is configured and there is no join token; write the output of `maille token create` to the path in joinTokenFile, or set controllers"
    )]
    NoControllers,
}

/// Returns how to obtain the first certificate, and the controllers to use. The token file may be
/// absent once a certificate exists.
pub(super) fn join(config: &Config) -> Result<(JoinMethod, Controllers), JoinError> {
    if let Some(pod) = &config.pod {
        let joining = JoinMethod::Pod(projected_token(config, pod));
        let controllers = build_controllers(config, config.controllers.clone());
        return Ok((joining, controllers));
    }
    let token = match &config.join_token {
        None => None,
        Some(Where::Inline(text)) => Some(text.parse()?),
        Some(Where::File(path)) => read(path)?,
    };
    let mut controllers = config.controllers.clone();
    if controllers.is_empty() {
        controllers =
            token_controllers(token.as_ref(), &config.data_directory.join("controllers"))?;
    }
    if controllers.is_empty() {
        return Err(JoinError::NoControllers);
    }
    let controllers = build_controllers(config, controllers);
    Ok((JoinMethod::Token(token), controllers))
}

/// Returns and saves the token's controllers. A token is single-use and may be deleted; then this
/// returns the saved ones.
fn token_controllers(token: Option<&JoinToken>, stored: &Path) -> Result<Vec<HostPort>, JoinError> {
    let Some(token) = token else {
        let text = files::read(stored, CONTROLLERS_FORMAT).unwrap_or_else(|error| {
            let error = &error as &dyn Error;
            tracing::warn!(
                error,
                "cannot read the controller addresses saved from the join token"
            );
            None
        });
        let text = String::from_utf8(text.unwrap_or_default()).unwrap_or_default();
        return text.lines().map(parse_address).collect();
    };
    let addresses = token.controllers.iter().map(|text| parse_address(text));
    let addresses = addresses.collect::<Result<_, _>>()?;
    let text = token.controllers.join("\n");
    if let Err(error) = files::write(stored, CONTROLLERS_FORMAT, text.as_bytes()) {
        let error = &error as &dyn Error;
        tracing::warn!(
            error,
            "cannot save the controller addresses; a restart will need the join token file"
        );
    }
    Ok(addresses)
}

fn build_controllers(config: &Config, controllers: Vec<HostPort>) -> Controllers {
    Controllers::new(controllers)
        .with_resolvers(&config.controller_resolvers)
        .persisted_in(config.data_directory.join("members"))
}

fn projected_token(config: &Config, pod: &PodConfig) -> PodIdentity {
    // Config validation guarantees that a pod has both.
    let trust_domain = config.trust_domain.as_deref().unwrap_or_default();
    let account = config.workload.service_account.as_ref();
    let account = account.map_or("", |account| account.as_str());
    let namespace = &config.workload.namespace;
    PodIdentity {
        identity: format!("spiffe://{trust_domain}/ns/{namespace}/sa/{account}"),
        token: pod.token.clone(),
        roots: pod.roots.clone(),
    }
}

/// Like [`join`], for one of several workloads. The token is read on demand, and the controllers
/// come from the configuration.
pub(super) fn join_shared(config: &Config) -> Result<(JoinMethod, Controllers), JoinError> {
    let source: Box<dyn TokenSource> = match &config.join_token {
        None => Box::new(FixedToken(None)),
        // An invalid inline token cannot be corrected at run time, so fail immediately.
        Some(Where::Inline(text)) => Box::new(FixedToken(Some(text.parse()?))),
        Some(Where::File(path)) => Box::new(FileToken(path.clone())),
    };
    let controllers = build_controllers(config, config.controllers.clone());
    Ok((JoinMethod::Source(source), controllers))
}

#[derive(Debug)]
struct FixedToken(Option<JoinToken>);

#[derive(Debug)]
struct FileToken(PathBuf);

impl TokenSource for FixedToken {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn Error + Send + Sync>> {
        Ok(self.0.clone())
    }
}

impl TokenSource for FileToken {
    fn read(&self) -> Result<Option<JoinToken>, Box<dyn Error + Send + Sync>> {
        let Self(path) = self;
        match xds_api::text::read(path) {
            Ok(text) => {
                let with_path = |error: JoinTokenError| format!("{}: {error}", path.display());
                Ok(Some(text.parse().map_err(with_path)?))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", path.display()).into()),
        }
    }
}

fn read(path: &Path) -> Result<Option<JoinToken>, JoinError> {
    match xds_api::text::read(path) {
        Ok(text) => Ok(Some(text.parse()?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::info!(path = %path.display(), "no join token found; a stored certificate is required");
            Ok(None)
        }
        Err(source) => Err(JoinError::File {
            path: path.to_owned(),
            source,
        }),
    }
}

fn parse_address(address: &str) -> Result<HostPort, JoinError> {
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
    async fn controllers_saved_by_each_release_are_readable() {
        let check = |found: Vec<HostPort>| {
            let mut found: Vec<String> = found.iter().map(HostPort::to_string).collect();
            found.sort();
            assert_eq!(
                found,
                [1, 2, 3].map(|host| format!("127.61.16.{host}:4700"))
            );
        };
        let directories =
            ["sidecar", "gateway"].map(proxy_core::testing::released_data_directories);
        for directory in directories.concat() {
            check(token_controllers(None, &directory.join("controllers")).unwrap());
            let members = Controllers::new(Vec::new()).persisted_in(directory.join("members"));
            check(members.shuffled().await);
        }
    }

    #[test]
    fn controllers_are_remembered_after_the_token_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        let text = format!(
            "{{joinTokenFile: {}, dataDir: {}, workload: {{namespace: shop, name: web-1, addresses: [10.0.0.11]}}}}",
            file.display(),
            directory.path().display()
        );
        let config: Config = text.parse().unwrap();
        let configured = || join(&config).map(|(_, controllers)| controllers.to_string());
        assert!(matches!(configured(), Err(JoinError::NoControllers)));
        let token = JoinToken {
            id: "t1".to_owned(),
            secret: vec![7; 32],
            spiffe_id: "spiffe://mesh.test/ns/shop/sa/web".to_owned(),
            controllers: vec!["c1:4700".to_owned(), "[fd00::2]:4700".to_owned()],
            roots_sha256: vec![[9; 32]],
        };
        std::fs::write(&file, token.to_string()).unwrap();
        assert_eq!(configured().unwrap(), "c1:4700, [fd00::2]:4700");
        std::fs::remove_file(&file).unwrap();
        assert_eq!(configured().unwrap(), "c1:4700, [fd00::2]:4700");
    }
}
