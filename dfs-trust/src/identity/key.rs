//! Key pairs, and the proof that a joining machine holds the key that it asks to have certified.
//!
//! dfs generates and certifies only ECDSA P-256 keys. External issuers may use other kinds.

use crate::{
    files::{self, FileError, Invalid, Sections},
    secret::{JoinSecret, Secret},
};
use ring::{digest, rand::SystemRandom, signature};
use rustls::{
    SignatureScheme, crypto::ring::sign::any_supported_type, pki_types::PrivateKeyDer,
    sign::SigningKey,
};
use serde::{Deserialize, Serialize};
use std::{fmt, path::Path, sync::Arc};

/// The PEM labels of PKCS#8, SEC1 and PKCS#1.
const LABELS: [&str; 3] = ["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY"];

/// The bytes of a P-256 SubjectPublicKeyInfo before the curve point (RFC 5480).
const P256_PREFIX: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
    \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// The SHA-256 of a public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyHash(pub [u8; 32]);

impl KeyHash {
    /// The hash of a key, or of a token's secret.
    pub fn of(bytes: &[u8]) -> KeyHash {
        let hash = digest::digest(&digest::SHA256, bytes);
        KeyHash(hash.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    pub(crate) fn prefix<const N: usize>(&self) -> [u8; N] {
        std::array::from_fn(|index| self.0[index])
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyHash({self})")
    }
}

/// A public key, as a SubjectPublicKeyInfo in DER.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublicKey(pub(crate) Vec<u8>);

impl PublicKey {
    /// The hash that the master records for an identity.
    pub fn hash(&self) -> KeyHash {
        KeyHash::of(&self.0)
    }

    /// The curve point, if this is a P-256 key.
    pub(crate) fn point(&self) -> Option<&[u8]> {
        self.0.strip_prefix(P256_PREFIX)
    }
}

/// A private key.
#[derive(Clone)]
pub struct PrivateKey {
    label: &'static str,
    der: Secret<Vec<u8>>,
    pub(crate) public: PublicKey,
    pub(crate) signer: Arc<dyn SigningKey>,
}

impl PrivateKey {
    /// Generates a P-256 key.
    pub fn generate() -> Self {
        let algorithm = &signature::ECDSA_P256_SHA256_ASN1_SIGNING;
        let der = signature::EcdsaKeyPair::generate_pkcs8(algorithm, &SystemRandom::new());
        let der = der.expect("the kernel supplies random bytes");
        Self::from_der(LABELS[0], der.as_ref()).expect("ring reads its own keys")
    }

    /// Reads `file`, or creates it with a new key. A repeated join thus presents the same key.
    pub fn load_or_generate(file: &Path) -> Result<Self, FileError> {
        if files::exists(file)? {
            return files::read(file, Self::decode);
        }
        let key = Self::generate();
        files::write_private(file, key.to_pem().expose())?;
        Ok(key)
    }

    /// The public half.
    pub fn public(&self) -> PublicKey {
        self.public.clone()
    }

    /// Asks for a certificate. The request verifies only with this secret, and only for P-256.
    pub fn request(&self, secret: &JoinSecret) -> KeyRequest {
        KeyRequest {
            key: self.public(),
            proof: self.signature(&challenge(secret)).unwrap_or_default(),
        }
    }

    /// Signs `message`, if this is a P-256 key.
    pub(crate) fn signature(&self, message: &[u8]) -> Option<Vec<u8>> {
        let scheme = [SignatureScheme::ECDSA_NISTP256_SHA256];
        self.signer.choose_scheme(&scheme)?.sign(message).ok()
    }

    pub(crate) fn to_pem(&self) -> Secret<String> {
        Secret::new(files::section(self.label, self.der.expose()))
    }

    pub(crate) fn decode(sections: &Sections) -> Result<Self, Invalid> {
        let present = |label| Some((label, sections.first(label).ok()?));
        let found = LABELS.into_iter().find_map(present);
        let (label, der) = found.ok_or(Invalid::Missing(LABELS[0]))?;
        Self::from_der(label, der)
    }

    fn from_der(label: &'static str, der: &[u8]) -> Result<Self, Invalid> {
        let typed = PrivateKeyDer::try_from(der).map_err(|_| Invalid::Key)?;
        let signer = any_supported_type(&typed).map_err(|_| Invalid::Key)?;
        let public = PublicKey(signer.public_key().ok_or(Invalid::Key)?.to_vec());
        Ok(PrivateKey {
            label,
            der: Secret::new(der.to_vec()),
            public,
            signer,
        })
    }
}

impl PartialEq for PrivateKey {
    fn eq(&self, other: &Self) -> bool {
        self.public == other.public
    }
}

impl Eq for PrivateKey {}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(***)")
    }
}

/// A public key with a proof of possession.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRequest {
    key: PublicKey,
    proof: Vec<u8>,
}

impl KeyRequest {
    /// Returns the key, if its holder made this request for `secret`.
    pub fn verify(&self, secret: &JoinSecret) -> Option<&PublicKey> {
        let algorithm = &signature::ECDSA_P256_SHA256_ASN1;
        let key = signature::UnparsedPublicKey::new(algorithm, self.key.point()?);
        key.verify(&challenge(secret), &self.proof).ok()?;
        Some(&self.key)
    }
}

fn challenge(secret: &JoinSecret) -> Vec<u8> {
    [b"dfs join 1".as_slice(), secret.expose()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_proves_one_key_for_one_token() {
        let (key, secret) = (PrivateKey::generate(), JoinSecret::random());
        let mut request = key.request(&secret);
        assert_eq!(request.verify(&secret), Some(&key.public()));
        assert_eq!(request.verify(&JoinSecret::random()), None);
        request.key = PrivateKey::generate().public();
        assert_eq!(request.verify(&secret), None);
    }

    #[test]
    fn a_stored_key_is_generated_once() {
        let folder = tempfile::tempdir().unwrap();
        let load = || PrivateKey::load_or_generate(&folder.path().join("a/b/tls.key")).unwrap();
        assert_eq!(load(), load());
    }
}
