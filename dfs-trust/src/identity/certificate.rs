//! Reads an identity's number, role, key and expiry from its X.509 certificate. The TLS handshake verifies
//! it.

use super::key::{KeyHash, PublicKey};
use crate::files::{self, Invalid, Sections};
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use std::{fmt, num::ParseIntError, str::FromStr, time::Duration};
use webpki::{EndEntityCert, KeyUsage};

const LABEL: &str = "CERTIFICATE";

/// An X.509 certificate in DER.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate(pub Vec<u8>);

impl Certificate {
    /// The hash of the certified key, unless the certificate is damaged.
    pub fn key_hash(&self) -> Option<KeyHash> {
        Some(key_of(&parse(&self.der()).ok()?))
    }

    /// The file system that the signer's name states.
    pub fn filesystem(&self) -> Option<u128> {
        Some(SignerName::of(&self.der()).ok()?.filesystem)
    }

    pub(crate) fn der(&self) -> CertificateDer<'static> {
        self.0.clone().into()
    }

    pub(crate) fn from_der(der: &[u8]) -> Result<Self, Invalid> {
        parse(&der.into())?;
        Ok(Certificate(der.to_vec()))
    }

    /// Decodes one certificate or more.
    pub(crate) fn decode(sections: &Sections) -> Result<Vec<Self>, Invalid> {
        sections.first(LABEL)?;
        sections.all(LABEL).map(Self::from_der).collect()
    }

    pub(crate) fn to_pem(&self) -> String {
        files::section(LABEL, &self.0)
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificate({:?})", self.key_hash())
    }
}

/// The public files of an identity folder.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Certificates {
    /// `tls.crt`: the identity's certificate, then any intermediate ones.
    pub chain: Vec<Certificate>,
    /// `ca.crt`: the CA, and during a renewal also the previous one.
    pub authorities: Vec<Certificate>,
}

/// The common name of a CA or an external issuer: `dfs FILESYSTEM ca|issuer GENERATION`.
///
/// An external issuer can neither choose its name nor certify further issuers. The signer's name
/// in a verified certificate is therefore reliable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SignerName {
    pub(crate) filesystem: u128,
    pub(crate) external: bool,
    pub(crate) generation: Generation,
}

/// Distinguishes the successive CAs of a file system: the first bytes of the CA's key hash.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl From<KeyHash> for Generation {
    fn from(key: KeyHash) -> Self {
        Generation(u64::from_be_bytes(key.prefix()))
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl SignerName {
    /// The DER framing before the text of a name that has only a common name.
    const FRAMING_BYTES: usize = 11;

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Result<Self, Invalid> {
        Self::decode(parse(certificate)?.issuer()).ok_or(Invalid::Issuer)
    }

    fn decode(name: &[u8]) -> Option<Self> {
        let text = str::from_utf8(name.get(Self::FRAMING_BYTES..)?).ok()?;
        let mut words = text.strip_prefix("dfs ")?.split(' ');
        Some(SignerName {
            filesystem: u128::from_str_radix(words.next()?, 16).ok()?,
            external: words.next()? != "ca",
            generation: Generation(u64::from_str_radix(words.next()?, 16).ok()?),
        })
    }
}

impl fmt::Display for SignerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.external { "issuer" } else { "ca" };
        write!(f, "dfs {:032x} {kind} {}", self.filesystem, self.generation)
    }
}

/// The other end of a TLS link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The identity that the certificate names.
    pub principal: Principal,
    /// The certified key.
    pub key: KeyHash,
    /// Whether an external issuer signed the certificate.
    pub external: bool,
    /// The last valid second of an external certificate, since 1970. Other ones never expire (T7).
    pub expires: Option<u64>,
}

impl Peer {
    /// Reads the chain that a completed handshake has verified.
    pub fn of(chain: &[CertificateDer<'_>]) -> Result<Peer, Invalid> {
        let der = chain.first().ok_or(Invalid::Missing(LABEL))?;
        let external = SignerName::of(der)?.external;
        let leaf = parse(der)?;
        let mut named = leaf.valid_dns_names().filter_map(Principal::from_dns_name);
        let (Some(principal), None) = (named.next(), named.next()) else {
            return Err(Invalid::Name);
        };
        Ok(Peer {
            principal,
            key: key_of(&leaf),
            external,
            expires: external.then(|| expiry(&leaf)).transpose()?,
        })
    }
}

fn parse<'a>(der: &'a CertificateDer<'a>) -> Result<EndEntityCert<'a>, Invalid> {
    EndEntityCert::try_from(der).map_err(|_| Invalid::Certificate)
}

fn key_of(certificate: &EndEntityCert<'_>) -> KeyHash {
    PublicKey(certificate.subject_public_key_info().to_vec()).hash()
}

/// webpki reveals the expiry only in the error for a later time.
fn expiry(leaf: &EndEntityCert<'_>) -> Result<u64, Invalid> {
    let latest = UnixTime::since_unix_epoch(Duration::MAX);
    match leaf.verify_for_usage(&[], &[], &[], latest, KeyUsage::client_auth(), None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Ok(not_after.as_secs()),
        _ => Err(Invalid::Certificate),
    }
}

/// Identifies an admitted daemon, mount or person. Never reused (N6).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct IdentityId(pub u64);

impl IdentityId {
    /// Builds the id with number `counter` in `epoch`, in the layout of the master's other ids.
    pub const fn of(epoch: u64, counter: u64) -> Self {
        IdentityId(epoch << 40 | counter)
    }
}

impl fmt::Display for IdentityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for IdentityId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.trim().parse().map(IdentityId)
    }
}

/// The kind of an identity, which decides the calls that it may make (T2).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Role {
    /// A metadata daemon.
    Master,
    /// A block storage daemon.
    Minion,
    /// A mount, or a program that uses the library.
    Client,
    /// An administrator's `dfs` command.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Role; 4] = [Role::Master, Role::Minion, Role::Client, Role::Admin];

    /// The role's name in commands, folders and certificates.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Minion => "minion",
            Role::Client => "client",
            Role::Admin => "admin",
        }
    }

    /// The DNS name above all identities of this role.
    pub(crate) fn domain(self) -> String {
        format!("{self}.dfs.internal")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The text names no role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a role is master, minion, client or admin; got {0:?}")]
pub struct UnknownRole(pub String);

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Self, UnknownRole> {
        let named = |role: &Role| role.as_str().eq_ignore_ascii_case(text.trim());
        let found = Role::ALL.into_iter().find(named);
        found.ok_or_else(|| UnknownRole(text.to_owned()))
    }
}

/// An identity as its certificate names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Principal {
    /// The number.
    pub id: IdentityId,
    /// The role.
    pub role: Role,
}

impl Principal {
    /// The name in the certificate, such as `17.client.dfs.internal`.
    pub fn dns_name(&self) -> String {
        format!("{}.{}", self.id, self.role.domain())
    }

    /// Reverses [`Principal::dns_name`]. Only the case of letters may differ.
    pub fn from_dns_name(name: &str) -> Option<Self> {
        let mut labels = name.split('.');
        let principal = Principal {
            id: labels.next()?.parse().ok()?,
            role: labels.next()?.parse().ok()?,
        };
        let exact = principal.dns_name().eq_ignore_ascii_case(name);
        exact.then_some(principal)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_has_one_dns_name() {
        let parsed = Principal::from_dns_name("17.Client.dfs.internal").unwrap();
        assert_eq!((parsed.id, parsed.role), (IdentityId(17), Role::Client));
        assert_eq!(parsed.dns_name(), "17.client.dfs.internal");
        for wrong in [
            "017.client.dfs.internal",
            "17.admin.client.dfs.internal",
            "17.client.dfs.internal.example",
            "*.client.dfs.internal",
            "master.dfs.internal",
        ] {
            assert_eq!(Principal::from_dns_name(wrong), None, "{wrong}");
        }
    }
}
