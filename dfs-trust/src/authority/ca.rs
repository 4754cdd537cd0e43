//! Certifies identities and external issuers, and renews the CA. All certificates are valid from 1970 to 9999
//! (T7).
//!
//! During a renewal, machines change over in any order. A renewed machine still trusts the previous
//! CA. Its chain includes a cross-certificate, so machines that know only the previous CA accept it.

use crate::{
    identity::{
        certificate::{Certificate, Certificates, Generation, Principal, Role, SignerName},
        credentials::{Credentials, Holding},
        key::{KeyHash, PrivateKey, PublicKey},
    },
    secret::Secret,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyUsagePurpose, NameConstraints, PublicKeyData, SignatureAlgorithm, date_time_ymd,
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
            certificate: sign(&signer_fields(name), &key.public, name, &key),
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
        let leaf = sign(&identity_fields(principal), key, self.name, &self.key);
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
        let fields = signer_fields(SignerName {
            external: true,
            ..self.name
        });
        let certificate = sign(&fields, &key.public, self.name, &self.key);
        Issuer {
            key: key.to_pem(),
            chain: certificate.to_pem() + &self.certificate.to_pem(),
            authorities: self.certificate.to_pem(),
        }
    }

    /// Generates the next CA and secret. This CA becomes the previous one, and any older one ends.
    pub fn renewed(&self) -> Self {
        let mut next = Self::generate(self.filesystem());
        let fields = signer_fields(next.name);
        next.previous = Some(Previous {
            certificate: self.certificate.clone(),
            cross: sign(&fields, &next.key.public, self.name, &self.key),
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

/// A CA, or an external issuer, which can certify only clients and no further issuers.
pub(crate) fn signer_fields(name: SignerName) -> CertificateParams {
    let mut fields = common(name.to_string(), Vec::new());
    fields.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    if name.external {
        fields.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        fields.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        fields.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName(Role::Client.domain())],
            excluded_subtrees: Vec::new(),
        });
    }
    fields
}

/// An identity. Only daemons may accept links, and they also carry their role's name.
pub(crate) fn identity_fields(principal: Principal) -> CertificateParams {
    let mut names = vec![principal.dns_name()];
    let mut usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if matches!(principal.role, Role::Master | Role::Minion) {
        names.push(principal.role.domain());
        usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    let mut fields = common(principal.dns_name(), names);
    fields.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    fields.extended_key_usages = usages;
    fields
}

fn common(subject: String, names: Vec<String>) -> CertificateParams {
    let mut fields = CertificateParams::new(names).expect("the names are ASCII");
    fields.distinguished_name.push(DnType::CommonName, subject);
    fields.serial_number = Some(Secret::<[u8; 16]>::random().expose().to_vec().into());
    fields.not_before = date_time_ymd(1970, 1, 1);
    fields.not_after = date_time_ymd(9999, 12, 31);
    fields.use_authority_key_identifier_extension = true;
    fields
}

/// Certifies `subject` in the name of the signer, whose key must be P-256.
pub(crate) fn sign(
    fields: &CertificateParams,
    subject: &PublicKey,
    name: SignerName,
    key: &PrivateKey,
) -> Certificate {
    let signed = fields.signed_by(subject, &rcgen::Issuer::new(signer_fields(name), key));
    Certificate(signed.expect("a P-256 key signs").der().to_vec())
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        self.point().unwrap_or_default()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl PublicKeyData for PrivateKey {
    fn der_bytes(&self) -> &[u8] {
        self.public.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.public.algorithm()
    }
}

impl rcgen::SigningKey for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signature(message).ok_or(rcgen::Error::RemoteKeyError)
    }
}
