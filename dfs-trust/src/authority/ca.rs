//! Certifies identities and external issuers, and renews the CA.
//!
//! During a renewal, machines change over in any order. A renewed machine still trusts the previous
//! CA. Its chain includes a cross-certificate, so machines that know only the previous CA accept it.

use super::profile;
use crate::{
    identity::{
        certificate::{Certificate, Certificates, Generation, SignerName},
        credentials::{Credentials, Holding},
        key::{KeyHash, PrivateKey, PublicKey},
        principal::Principal,
    },
    secret::Secret,
};
use serde::{Deserialize, Serialize};

/// The only secret of a file system (T9).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Authority {
    pub(super) name: SignerName,
    pub(super) key: PrivateKey,
    pub(super) certificate: Certificate,
    pub(super) secret: Secret<[u8; 32]>,
    pub(super) previous: Option<Previous>,
}

/// The public remains of the CA that a renewal replaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Previous {
    pub(super) certificate: Certificate,
    /// The new CA's key, certified by the previous CA.
    pub(super) cross: Certificate,
}

/// An intermediate CA for Vault or cert-manager, as PEM text.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Issuer {
    /// `tls.key`.
    pub key: Secret<String>,
    /// `tls.crt`: the issuer's certificate, then the CA's.
    pub chain: String,
    /// `ca.crt`, which the issuer's clients need too.
    pub authorities: String,
}

impl Authority {
    /// Generates a CA and a secret.
    pub fn generate(filesystem: u128) -> Self {
        let key = PrivateKey::generate();
        let name = SignerName {
            filesystem,
            external: false,
            generation: key.public.hash().into(),
        };
        Authority {
            certificate: profile::sign(&profile::signer(name), &key.public, name, &key),
            name,
            key,
            secret: Secret::random(),
            previous: None,
        }
    }

    /// The file system's id.
    pub fn filesystem(&self) -> u128 {
        self.name.filesystem
    }

    /// The CA's certificate.
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// The hash of the CA's key.
    pub fn key_hash(&self) -> KeyHash {
        self.key.public.hash()
    }

    /// The short name of the CA, which changes with each renewal.
    pub fn generation(&self) -> Generation {
        self.name.generation
    }

    /// Certifies a P-256 key. The certificate for a key of another kind is useless.
    pub fn certify(&self, principal: Principal, key: &PublicKey) -> Certificates {
        let leaf = profile::sign(&profile::identity(principal), key, self.name, &self.key);
        let cross = self.previous.iter().map(|previous| previous.cross.clone());
        Certificates {
            chain: [leaf].into_iter().chain(cross).collect(),
            authorities: self.trusted().cloned().collect(),
        }
    }

    /// Generates a key and certifies it.
    pub fn credentials(&self, principal: Principal) -> Credentials {
        let key = PrivateKey::generate();
        let certificates = self.certify(principal, &key.public);
        Credentials::new(key, certificates).expect("the certificate was made for this key")
    }

    /// Generates an external issuer, which is valid as long as this CA.
    pub fn issuer(&self) -> Issuer {
        let key = PrivateKey::generate();
        let fields = profile::signer(SignerName {
            external: true,
            ..self.name
        });
        let certificate = profile::sign(&fields, &key.public, self.name, &self.key);
        Issuer {
            key: key.to_pem(),
            chain: certificate.to_pem() + &self.certificate.to_pem(),
            authorities: self.certificate.to_pem(),
        }
    }

    /// Generates the next CA and secret. This CA becomes the previous one, and any older one ends.
    pub fn renewed(&self) -> Self {
        let mut next = Self::generate(self.filesystem());
        let fields = profile::signer(next.name);
        next.previous = Some(Previous {
            certificate: self.certificate.clone(),
            cross: profile::sign(&fields, &next.key.public, self.name, &self.key),
        });
        next
    }

    /// Ends the previous CA.
    pub fn without_previous(&self) -> Self {
        Authority {
            previous: None,
            ..self.clone()
        }
    }

    /// Whether a previous CA still counts.
    pub fn has_previous(&self) -> bool {
        self.previous.is_some()
    }

    /// Whether these credentials come from this CA, and trust exactly the CAs that count.
    pub fn is_current(&self, holding: &Holding) -> bool {
        let trusted = self.trusted().filter_map(Certificate::key_hash);
        holding.signer == self.generation()
            && trusted.map(Generation::from).eq(holding.trusted.clone())
    }

    fn trusted(&self) -> impl Iterator<Item = &Certificate> {
        let previous = self.previous.iter().map(|previous| &previous.certificate);
        [&self.certificate].into_iter().chain(previous)
    }
}
