//! What an administrator may do: a role, and the namespaces that it is for. It stands in the certificate's subject.

use std::fmt;

use crate::pki::CertificateInfo;

/// What stands before the role in the subject's organization: another CA's organizations mean nothing here.
const ROLE_PREFIX: &str = "maille:";
/// Between namespaces in the organization's unit; no name has one.
const SEPARATOR: char = ',';

/// How much somebody may do. Each may what those before it may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Look at everything that is no secret.
    Viewer,
    /// Write the mesh's objects, and make join tokens of workloads.
    Editor,
    /// Everything: members, backups, tokens of controllers.
    Admin,
}

impl Role {
    /// All of them.
    pub const ALL: [Role; 3] = [Role::Viewer, Role::Editor, Role::Admin];

    /// As it is written.
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Editor => "editor",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A role, in all namespaces or in some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminGrant {
    /// How much.
    pub role: Role,
    /// Where; empty: everywhere.
    pub namespaces: Vec<String>,
}

impl AdminGrant {
    /// Everything, everywhere.
    pub fn full_access() -> Self {
        Self {
            role: Role::Admin,
            namespaces: Vec::new(),
        }
    }

    /// What a certificate grants; nothing where it says nothing that is known.
    pub fn from_certificate(info: &CertificateInfo) -> Option<Self> {
        let name = info.organization.strip_prefix(ROLE_PREFIX)?;
        let role = Role::ALL.into_iter().find(|role| role.name() == name)?;
        let namespaces = info.unit.split(SEPARATOR).filter(|name| !name.is_empty());
        let namespaces: Vec<String> = namespaces.map(str::to_owned).collect();
        // Who may do everything is not held back by namespaces: such a certificate is a mistake.
        (role != Role::Admin || namespaces.is_empty()).then_some(Self { role, namespaces })
    }

    /// Whether it can be granted; if not, what to do.
    pub(super) fn validate(&self) -> Result<(), String> {
        if self.role == Role::Admin && !self.namespaces.is_empty() {
            return Err(
                "the role `admin` applies to all namespaces; omit `--namespace`, or use the role `editor`"
                    .to_owned(),
            );
        }
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_invalid = |name: &&String| name.is_empty() || !name.chars().all(is_allowed);
        match self.namespaces.iter().find(is_invalid) {
            Some(name) => Err(format!(
                "`{name}` is not a valid namespace: use a–z, 0–9 and `-`"
            )),
            None => Ok(()),
        }
    }

    pub(super) fn organization(&self) -> String {
        format!("{ROLE_PREFIX}{}", self.role)
    }

    pub(super) fn unit(&self) -> String {
        self.namespaces.join(&SEPARATOR.to_string())
    }

    /// Whether it reaches a namespace.
    pub fn covers(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|name| name == namespace)
    }
}
