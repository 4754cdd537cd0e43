//! Reads names, keys and expiry from X.509 certificates. The TLS handshake verifies them.

use super::{
    key::{KeyHash, PublicKey},
    principal::Principal,
};
use crate::files::{self, Invalid, Sections};
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};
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
