//! `maille ca rotate-secrets`: requests the steps of a rotation, and keeps the user's own access.

use std::path::Path;

use cli_core::cluster::{Client, Cluster, NextCredentials};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Printer, eprint};
use serde::Serialize;
use xds_api::maille::v1::{RotateSecretsRequest, RotateSecretsResponse, SecretsStep};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RotationOutput<'a> {
    /// The ID of the new key.
    key_encryption_key: &'a str,
}

struct SecretsRotation<'a, F> {
    cluster: Cluster,
    /// Connects again, with the user's current credentials.
    open: F,
    /// The admin directory, if the user has one.
    directory: Option<&'a Path>,
    is_compromised: bool,
}

pub(super) async fn rotate(
    is_compromised: bool,
    cluster: &Cluster,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    let mut rotation = SecretsRotation {
        cluster: cluster.clone(),
        open,
        directory: cluster.credentials().and_then(|it| it.directory()),
        is_compromised,
    };
    let hint = "the mesh keeps working; run the command again to continue";
    let key = rotation
        .run()
        .await
        .map_err(|failure| failure.hint_if(Exit::Unreachable, hint))?;
    let output = RotationOutput {
        key_encryption_key: &key,
    };
    printer.text(&output, || {
        format!("rotated the cluster's secrets; the key-encryption key is now {key}\n")
    })?;
    eprint(
        "next: copy the new secrets, which every later snapshot needs, and replace all other administrator certificates",
    );
    if is_compromised {
        eprint(
            "the attacker can forge workload certificates until the root CA is replaced; see docs/guides/rotate-secrets.md",
        );
    }
    Ok(())
}

impl<F: AsyncFn() -> Outcome<Cluster>> SecretsRotation<'_, F> {
    /// Returns the ID of the new key.
    async fn run(&mut self) -> Outcome<String> {
        let status = self.request(SecretsStep::None, "").await?;
        let (due, key) = (status.next_step(), status.key_id);
        if matches!(due, SecretsStep::Activate | SecretsStep::Retire)
            || self.next_credentials(&key).is_some()
        {
            eprint(&format!("resuming the rotation to {key}"));
            self.complete(&key, due).await?;
            // The attacker may also have the secrets of that rotation.
            if !self.is_compromised {
                return Ok(key);
            }
        }
        eprint(&format!(
            "replacing {key}, which earlier snapshots still need"
        ));
        let new = self.request(SecretsStep::Distribute, &key).await?;
        if let Some((directory, issued)) = self.directory.zip(new.credentials) {
            NextCredentials::save(directory, new.key_id.clone(), issued)?;
        }
        eprint("every controller has the new secrets");
        self.request(SecretsStep::Commit, &new.key_id).await?;
        eprint("the new keys protect the mesh's state");
        self.complete(&new.key_id, SecretsStep::Activate).await?;
        Ok(new.key_id)
    }

    /// Takes the steps after the commit, of which `due` is the first that is left.
    async fn complete(&mut self, key: &str, due: SecretsStep) -> Outcome {
        let next = self.directory.zip(self.next_credentials(key));
        if let Some((directory, next)) = &next {
            next.install(directory)?;
        } else if self.directory.is_some() && due == SecretsStep::Activate {
            let message = "the unfinished rotation was started with other credentials, and would lock you out";
            return Err(Failure::failed(message).hint("run the command again with those credentials, or with --socket on a controller's host"));
        }
        // A Kubernetes user gets the trust in the new peer CA here, and its certificate below.
        self.cluster = (self.open)().await?;
        self.request(SecretsStep::Activate, key).await?;
        eprint("the controllers use the new peer CA");
        self.cluster = (self.open)().await?;
        self.request(SecretsStep::Retire, key).await?;
        next.map_or(Ok(()), |(directory, next)| next.finish(directory))
    }

    fn next_credentials(&self, key: &str) -> Option<NextCredentials> {
        NextCredentials::load(self.directory?).filter(|next| next.key_id == key)
    }

    async fn request(&self, step: SecretsStep, key: &str) -> Outcome<RotateSecretsResponse> {
        let request = RotateSecretsRequest {
            step: step.into(),
            key_id: key.to_owned(),
            compromised: self.is_compromised,
        };
        let call = async |mut client: Client| client.rotate_secrets(request.clone()).await;
        let response = self
            .cluster
            .request("cannot rotate the secrets", call)
            .await?;
        for id in &response.revoked_tokens {
            eprint(&format!("revoked the unused controller join token {id}"));
        }
        Ok(response)
    }
}
