//! An administrator's permissions: a role and its namespaces, stored in the certificate's subject.

use std::fmt;

use crate::security::pki::CertificateInfo;

/// Prefix of the role in the subject's organization, so that another CA's organizations grant
/// nothing.
const ROLE_PREFIX: &str = "maille:";
/// Separates namespaces in the organizational unit. It is not valid in a namespace name.
const SEPARATOR: char = ',';

/// An administrator's role. Each includes the permissions of the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Reads everything but secrets.
    Viewer,
    /// Writes mesh objects and creates workload join tokens.
    Editor,
    /// Full access, including members, backups and controller join tokens.
    Admin,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Viewer, Role::Editor, Role::Admin];

    /// Returns the role's name in certificates and on the command line.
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
    pub role: Role,
    /// Empty means all namespaces.
    pub namespaces: Vec<String>,
}

impl AdminGrant {
    /// Returns the `admin` role in all namespaces.
    pub fn full_access() -> Self {
        Self {
            role: Role::Admin,
            namespaces: Vec::new(),
        }
    }

    /// Reads the grant in a certificate. Returns `None` if it has no known role.
    pub fn from_certificate(info: &CertificateInfo) -> Option<Self> {
        let name = info.organization.strip_prefix(ROLE_PREFIX)?;
        let role = Role::ALL.into_iter().find(|role| role.name() == name)?;
        let namespaces = info.unit.split(SEPARATOR).filter(|name| !name.is_empty());
        let namespaces: Vec<String> = namespaces.map(str::to_owned).collect();
        // The admin role cannot be limited to namespaces, so such a certificate is invalid.
        (role != Role::Admin || namespaces.is_empty()).then_some(Self { role, namespaces })
    }

    /// Validates the grant. The error message includes the remedy.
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

    /// Whether the grant applies to a namespace.
    pub fn covers(&self, namespace: &str) -> bool {
        self.namespaces.is_empty() || self.namespaces.iter().any(|name| name == namespace)
    }
}
