//! The X.509 fields of the three kinds of certificate. All are valid from 1970 to 9999 (T7).

use crate::{
    identity::{
        certificate::{Certificate, SignerName},
        key::{PrivateKey, PublicKey},
        principal::{Principal, Role},
    },
    secret::Secret,
};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyUsagePurpose, NameConstraints, PublicKeyData, SignatureAlgorithm, date_time_ymd,
};

/// A CA, or an external issuer, which can certify only clients and no further issuers.
pub(crate) fn signer(name: SignerName) -> CertificateParams {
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
pub(crate) fn identity(principal: Principal) -> CertificateParams {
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
    let signed = fields.signed_by(subject, &rcgen::Issuer::new(signer(name), key));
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
