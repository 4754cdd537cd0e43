//! Explains failed handshakes. Every decision is made by rustls's own verifier.

use crate::identity::certificate::SignerName;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use std::sync::Arc;

/// The peer's certificate claims another file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the peer belongs to file system {theirs:032x}, and this identity to {ours:032x}; \
     check the address"
)]
pub struct OtherFilesystem {
    /// The file system of the dialing end.
    pub ours: u128,
    /// The unverified claim of the peer.
    pub theirs: u128,
}

impl OtherFilesystem {
    /// Extracts this cause from a failed handshake.
    pub fn behind(error: &Error) -> Option<Self> {
        let Error::InvalidCertificate(CertificateError::Other(cause)) = error else {
            return None;
        };
        cause.0.downcast_ref().copied()
    }
}

/// States the cause of a failed handshake, with a remedy if there is one.
pub fn explain(error: &Error) -> String {
    use CertificateError::{
        BadSignature, ExpiredContext, NotValidForNameContext, NotValidYetContext, UnknownIssuer,
    };
    if let Some(other) = OtherFilesystem::behind(error) {
        return other.to_string();
    }
    let text = match error {
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "the peer's certificate is from another authority; \
             a machine that missed a renewal must join again (`dfs invite`)"
        }
        Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }) => {
            "the peer's certificate has expired or is not valid yet; check its issuer and the clock"
        }
        Error::InvalidCertificate(NotValidForNameContext { expected, .. }) => {
            return format!("the peer is not {}; check the address", expected.to_str());
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the peer does not know this certificate's authority; join again (`dfs invite`), \
             or append the external issuer's certificate to tls.crt"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "this identity's certificate has expired or is not valid yet; ask its issuer for another"
        }
        _ => return format!("TLS: {error}"),
    };
    text.to_owned()
}

/// Adds both file systems' ids to a rejection by the standard verifier.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) standard: Arc<WebPkiServerVerifier>,
    pub(super) filesystem: u128,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verdict = self
            .standard
            .verify_server_cert(leaf, above, name, ocsp, now);
        verdict.map_err(|error| match SignerName::of(leaf) {
            Ok(signer) if signer.filesystem != self.filesystem => {
                let (ours, theirs) = (self.filesystem, signer.filesystem);
                let cause = Arc::new(OtherFilesystem { ours, theirs });
                CertificateError::Other(OtherError(cause)).into()
            }
            _ => error,
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
