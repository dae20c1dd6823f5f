//! Invitations, with which two meshes create a Peering for each other.
//!
//! An invitation has the inviter's roots and a single-use secret. The other mesh verifies the
//! inviter by those roots, and presents the secret together with its own roots.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;
use tonic::{Code, Status};
use xds_api::maille::v1::{
    MeshDescription, PeeringInvitation, PeeringOptions, RedeemInvitationRequest,
};
use xds_api::runtime::pem;

use super::dial;
use controller_core::identity::{TokenSpec, new_token, now};
use controller_core::security::tls::RotatingCertificate;
use controller_model::command::{PutObject, UseToken, WriteObjects};
use controller_model::kinds::{Metadata, Object, PeeringSpec};
use controller_model::manifest;
use controller_model::mesh::cluster_name;
use controller_model::peering::RedeemInvitation;
use controller_model::{AnyObject, Command, Kind, ObjectKey, State, TokenPurpose, TokenRecord};

const PREFIX: &str = "maille-peering1.";
/// Far above the size of an invitation with two RSA roots.
const MAX_BYTES: usize = 64 << 10;

/// A new invitation.
pub(crate) struct Invitation {
    /// The record to commit.
    pub record: TokenRecord,
    /// The text for the other mesh's administrator, which contains the secret.
    pub text: String,
}

impl Invitation {
    /// Creates an invitation. A lifetime of 0 selects the default.
    pub(crate) fn new(
        state: &State,
        options: &PeeringOptions,
        lifetime_seconds: u32,
    ) -> Result<Self, Status> {
        let inviter = describe_mesh(state, options);
        // Use this mesh as a placeholder for the other, so that the options are validated now.
        peering_for(&inviter, options)?;
        let spec = TokenSpec {
            purpose: TokenPurpose::Peering,
            namespace: String::new(),
            service_account: String::new(),
            lifetime_seconds,
            terms: None,
        };
        let token = new_token(state, &spec);
        let (mut record, token) = token.map_err(|it| Status::invalid_argument(it.to_string()))?;
        record.peering_options = options.encode_to_vec().into();
        let invitation = PeeringInvitation {
            id: token.id,
            secret: token.secret.into(),
            inviter: Some(inviter),
        };
        let text = URL_SAFE_NO_PAD.encode(invitation.encode_to_vec());
        let text = format!("{PREFIX}{text}");
        Ok(Self { record, text })
    }
}

/// The invited side of a new peering.
pub(crate) struct Acceptance {
    request: RedeemInvitationRequest,
    /// The Peering for the inviter.
    peering: Object<PeeringSpec>,
}

impl Acceptance {
    /// Parses an invitation, and validates it and the options.
    pub(crate) fn new(state: &State, text: &str, options: &PeeringOptions) -> Result<Self, Status> {
        let invitation = parse(text).map_err(Status::invalid_argument)?;
        let caller = describe_mesh(state, options);
        peering_for(&caller, &PeeringOptions::default())?;
        let peering = peering_for(&invitation.inviter.unwrap_or_default(), options)?;
        Ok(Self {
            peering: with_reset(peering, &invitation.id),
            request: RedeemInvitationRequest {
                id: invitation.id,
                secret: invitation.secret,
                caller: Some(caller),
            },
        })
    }

    /// Returns the name of the new Peering.
    pub(crate) fn name(&self) -> &str {
        &self.peering.metadata.name
    }

    /// Returns the inviter's trust domain.
    pub(crate) fn trust_domain(&self) -> &str {
        &self.peering.spec.trust_domain
    }

    /// Has the inviter create its Peering, and returns the write that creates this mesh's.
    pub(crate) async fn redeem(&self, state: &State) -> Result<WriteObjects, Status> {
        // The invitation is not spent on a Peering that this mesh would reject.
        let write = creation(state, &self.peering)?;
        let spec = &self.peering.spec;
        let call = |mut client: dial::Client| {
            let request = self.request.clone();
            async move { client.redeem_invitation(request).await }
        };
        let (roots, anonymous) = (spec.root_certificates(), RotatingCertificate::empty());
        let timeout = dial::call_timeout(spec);
        let Err(errors) = dial::call_any(spec, &roots, anonymous, timeout, call).await else {
            return Ok(write);
        };
        let is_final = |code| {
            matches!(
                code,
                Code::Unauthenticated | Code::FailedPrecondition | Code::InvalidArgument
            )
        };
        let mut statuses = errors.0.iter().map(|(_, status)| status);
        Err(match statuses.find(|status| is_final(status.code())) {
            Some(status) => Status::failed_precondition(format!(
                "the mesh `{}` declined: {}",
                spec.trust_domain,
                dial::describe(status)
            )),
            // Not `Unavailable`, with which a client would try this mesh's other controllers.
            None => Status::failed_precondition(format!(
                "cannot reach the mesh `{}`: {errors}; try again, or invite with `--at` or `--gateway` set to an address that this mesh can reach",
                spec.trust_domain
            )),
        })
    }
}

/// Returns the command with which the inviter redeems an invitation, or `None` if the same caller
/// has already redeemed it.
pub(super) fn redemption(
    state: &State,
    request: &RedeemInvitationRequest,
) -> Result<Option<Command>, Status> {
    let rejected = |reason: &str| {
        let text = format!("the invitation {reason}; create another with `maille peering invite`");
        Status::unauthenticated(text)
    };
    let token = state.tokens().get(&request.id);
    let token = token
        .filter(|it| it.purpose() == TokenPurpose::Peering && it.has_secret(&request.secret))
        .ok_or_else(|| rejected("is unknown or was revoked"))?;
    let options = PeeringOptions::decode(token.peering_options.clone());
    let options = options.map_err(|error| Status::internal(error.to_string()))?;
    let peering = peering_for(&request.caller.clone().unwrap_or_default(), &options)?;
    let peering = with_reset(peering, &token.id);
    if token.used_at != 0 {
        let stored = state.mesh().peered_mesh(&peering.metadata.name);
        let is_retry = token.used_by == peering.spec.trust_domain
            && stored.is_some_and(|stored| *stored.spec == peering.spec);
        let used = || rejected(&format!("was already used by `{}`", token.used_by));
        return is_retry.then_some(None).ok_or_else(used);
    }
    if token.expires_at <= now() {
        return Err(rejected("has expired"));
    }
    Ok(Some(Command::RedeemInvitation(RedeemInvitation {
        write: creation(state, &peering)?,
        token: UseToken {
            id: token.id.clone(),
            used_by: peering.spec.trust_domain,
        },
    })))
}

/// Returns the JSON of the Peering that stands for this mesh in another one.
pub(crate) fn own_manifest(state: &State, options: &PeeringOptions) -> Result<String, Status> {
    let peering = peering_for(&describe_mesh(state, options), options)?;
    let mut manifest = serde_json::json!(peering);
    manifest["metadata"] = serde_json::json!({ "name": peering.metadata.name });
    Ok(manifest.to_string())
}

fn parse(text: &str) -> Result<PeeringInvitation, String> {
    // Mail and chat programs wrap long lines.
    let text: String = text.split_whitespace().collect();
    let body = text.strip_prefix(PREFIX).ok_or_else(|| {
        format!("not an invitation: it must start with `{PREFIX}`; pass the output of `maille peering invite`, or `- < FILE` for a file")
    })?;
    let bytes = (body.len() <= MAX_BYTES).then(|| URL_SAFE_NO_PAD.decode(body).ok());
    let invitation = bytes
        .flatten()
        .and_then(|it| PeeringInvitation::decode(&it[..]).ok());
    let invitation = invitation.filter(|it| it.inviter.is_some());
    invitation
        .ok_or_else(|| "the invitation is truncated or corrupted; copy all of it again".into())
}

fn describe_mesh(state: &State, options: &PeeringOptions) -> MeshDescription {
    let mesh = state.mesh();
    let has_addresses = !options.controllers.is_empty() || !options.gateways.is_empty();
    MeshDescription {
        trust_domain: mesh.trust_domain().to_owned(),
        roots: mesh
            .roots()
            .iter()
            .map(|it| it.certificate.clone())
            .collect(),
        controllers: if has_addresses {
            options.controllers.clone()
        } else {
            state.xds_addresses()
        },
        gateways: options.gateways.clone(),
    }
}

/// Builds the Peering for a mesh, and validates it like a manifest.
fn peering_for(
    other: &MeshDescription,
    options: &PeeringOptions,
) -> Result<Object<PeeringSpec>, Status> {
    let name = match options.name.as_str() {
        "" => cluster_name(&other.trust_domain.replace('_', "-")),
        name => cluster_name(name),
    };
    let peering = Object {
        metadata: Metadata {
            name: name.name,
            namespace: name.namespace,
            ..Metadata::default()
        },
        spec: PeeringSpec {
            trust_domain: other.trust_domain.clone(),
            roots: other
                .roots
                .iter()
                .map(|der| pem::certificate(der))
                .collect(),
            controllers: other.controllers.clone(),
            gateways: other.gateways.clone(),
            export_namespaces: options.export_namespaces.clone(),
            import_namespaces: options.import_namespaces.clone(),
            ..PeeringSpec::default()
        },
    };
    let parsed = manifest::read_bytes(peering.to_json().as_bytes());
    match parsed.problems.first() {
        None => Ok(peering),
        Some(problem) => {
            let text = format!(
                "the Peering's {} is invalid: {}",
                problem.path, problem.message
            );
            Err(Status::invalid_argument(dial::one_line(&text)))
        }
    }
}

/// Adds a unique `# reset` line to `roots`. An invitation has the current roots, so its Peering
/// must not resume those of a removed one.
fn with_reset(mut peering: Object<PeeringSpec>, invitation: &str) -> Object<PeeringSpec> {
    let id: String = invitation.matches(char::is_alphanumeric).collect();
    peering.spec.roots = format!("# reset by invitation {id}\n{}", peering.spec.roots);
    peering
}

/// Returns the write that creates a Peering, or fails if the mesh would reject it.
fn creation(state: &State, peering: &Object<PeeringSpec>) -> Result<WriteObjects, Status> {
    let key = ObjectKey::new(Kind::Peering, cluster_name(&peering.metadata.name));
    if state.mesh().stored(&key).is_some() {
        return Err(Status::failed_precondition(format!(
            "the Peering `{}` already exists; remove it first, with `maille peering remove`",
            key.name.name
        )));
    }
    let mesh = state
        .mesh()
        .with_object(AnyObject::Peering(peering.clone().into()));
    let problems = controller_model::references::check(&mesh, &mesh, std::slice::from_ref(&key));
    if let Some(problem) = problems.into_iter().next() {
        return Err(Status::failed_precondition(problem.message));
    }
    let put = PutObject {
        key,
        json: peering.to_json(),
        expected: Some(0),
    };
    Ok(WriteObjects {
        puts: vec![put],
        deletes: Vec::new(),
    })
}
