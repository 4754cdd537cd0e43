//! An identity folder: `tls.key`, `tls.crt` and `ca.crt`, as in a Kubernetes TLS secret.

use super::{
    certificate::{Certificate, Certificates, Generation, Peer, Principal, SignerName},
    key::{PrivateKey, PublicKey},
};
use crate::files::{self, FileError, Invalid};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A private key, a certificate for that key which names one identity, and the trusted CAs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Credentials {
    key: PrivateKey,
    certificates: Certificates,
    principal: Principal,
    signer: SignerName,
}

/// A summary of credentials, from which the master decides whether to renew them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holding {
    /// The certified key.
    pub key: PublicKey,
    /// The CA above the certificate.
    pub signer: Generation,
    /// The trusted CAs.
    pub trusted: Vec<Generation>,
}

impl Credentials {
    /// The files of the folder, in the order in which they are written.
    pub const FILES: [&str; 3] = ["ca.crt", "tls.key", "tls.crt"];

    /// Checks that the certificates are readable and belong to `key`.
    pub fn new(key: PrivateKey, certificates: Certificates) -> Result<Self, Invalid> {
        let chain: Vec<_> = certificates.chain.iter().map(Certificate::der).collect();
        let own = Peer::of(&chain)?;
        if own.key != key.public.hash() {
            return Err(Invalid::Mismatch);
        }
        let authorities = &certificates.authorities;
        if authorities.is_empty() || authorities.iter().any(|ca| ca.key_hash().is_none()) {
            return Err(Invalid::Certificate);
        }
        Ok(Credentials {
            key,
            certificates,
            principal: own.principal,
            signer: SignerName::of(&chain[0])?,
        })
    }

    /// Reads the folder. Returns `None` if it has no `tls.crt`.
    pub fn load(folder: &Path) -> Result<Option<Self>, FileError> {
        let [authorities, key, chain] = Self::FILES.map(|name| folder.join(name));
        if !files::exists(&chain)? {
            return Ok(None);
        }
        let certificates = Certificates {
            chain: files::read(&chain, Certificate::decode)?,
            authorities: files::read(&authorities, Certificate::decode)?,
        };
        let loaded = Self::new(files::read(&key, PrivateKey::decode)?, certificates);
        loaded.map(Some).map_err(FileError::at(&chain))
    }

    /// Writes the folder durably. If the key is unchanged, a crash leaves a readable folder.
    pub fn save(&self, folder: &Path) -> Result<(), FileError> {
        let [authorities, key, chain] = Self::FILES.map(|name| folder.join(name));
        let pem = |list: &[Certificate]| list.iter().map(Certificate::to_pem).collect::<String>();
        files::write_private(&authorities, &pem(&self.certificates.authorities))?;
        files::write_private(&key, self.key.to_pem().expose())?;
        files::write_private(&chain, &pem(&self.certificates.chain))
    }

    /// The identity.
    pub fn principal(&self) -> Principal {
        self.principal
    }

    /// The file system that admitted the identity.
    pub fn filesystem(&self) -> u128 {
        self.signer.filesystem
    }

    /// The certified key.
    pub fn public_key(&self) -> PublicKey {
        self.key.public()
    }

    /// The private key.
    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// The identity's chain and the trusted CAs.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// The summary for the master.
    pub fn holding(&self) -> Holding {
        let authorities = self.certificates.authorities.iter();
        let keys = authorities.filter_map(Certificate::key_hash);
        Holding {
            key: self.public_key(),
            signer: self.signer.generation,
            trusted: keys.map(Generation::from).collect(),
        }
    }
}
