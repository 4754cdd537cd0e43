//! The rustls settings of both ends of a link (T1), and plain words for failed handshakes.
//!
//! Links use TLS 1.3 and the file system's own CA, and rustls's own verifier makes every decision. No session
//! is resumed, because that would skip the verification of certificates.

use crate::{
    files::Invalid,
    identity::{
        certificate::{Certificate, Principal, Role, SignerName},
        credentials::Credentials,
    },
};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError,
    RootCertStore, ServerConfig, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, ring::cipher_suite},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    time_provider::TimeProvider,
    version::TLS13,
};
use std::{fmt, sync::Arc, time::Duration};

/// The source of the date. Only certificates of external issuers depend on it (T7).
#[derive(Clone)]
pub struct WallClock(Arc<dyn Fn() -> u64 + Send + Sync>);

impl WallClock {
    /// Uses a function that returns the seconds since 1970.
    pub fn new(seconds: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        WallClock(Arc::new(seconds))
    }

    /// Uses the system's clock.
    pub fn system() -> Self {
        Self::new(|| UnixTime::now().as_secs())
    }

    /// The seconds since 1970.
    pub fn seconds(&self) -> u64 {
        (self.0)()
    }
}

impl Default for WallClock {
    fn default() -> Self {
        Self::system()
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        let elapsed = Duration::from_secs(self.seconds());
        Some(UnixTime::since_unix_epoch(elapsed))
    }
}

/// The identity that the dialing end demands.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Expected {
    /// Any master of the file system.
    Master,
    /// Any minion of the file system.
    AnyMinion,
    /// One daemon.
    Exactly(Principal),
}

impl Expected {
    /// The name that rustls verifies.
    pub fn name(&self) -> ServerName<'static> {
        let name = match self {
            Expected::Master => Role::Master.domain(),
            Expected::AnyMinion => Role::Minion.domain(),
            Expected::Exactly(principal) => principal.dns_name(),
        };
        name.try_into().expect("digits and letters are DNS labels")
    }
}

impl Credentials {
    /// The configuration for outgoing links.
    pub fn dial_config(&self, clock: WallClock) -> Arc<ClientConfig> {
        let mut config = dialing(&self.certificates().authorities, self.filesystem(), clock);
        config.client_auth_cert_resolver = self.resolver();
        Arc::new(config)
    }

    /// The configuration for incoming links. It admits peers without a certificate, for `join`.
    pub fn accept_config(&self, clock: WallClock) -> Arc<ServerConfig> {
        let roots = roots(&self.certificates().authorities);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
            .allow_unauthenticated()
            .build()
            .expect("credentials have a readable CA");
        let mut config = ServerConfig::builder_with_details(provider(), Arc::new(clock))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(self.resolver());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    fn resolver(&self) -> Arc<SingleCertAndKey> {
        let chain = self.certificates().chain.iter().map(Certificate::der);
        Arc::new(CertifiedKey::new(chain.collect(), self.key().signer.clone()).into())
    }
}

/// The configuration of a joining machine, which has compared `ca` with its token (T8).
pub fn anonymous_config(ca: &Certificate) -> Result<Arc<ClientConfig>, Invalid> {
    let filesystem = ca.filesystem().ok_or(Invalid::Issuer)?;
    let config = dialing(std::slice::from_ref(ca), filesystem, WallClock::system());
    Ok(Arc::new(config))
}

fn dialing(authorities: &[Certificate], filesystem: u128, clock: WallClock) -> ClientConfig {
    let standard = WebPkiServerVerifier::builder_with_provider(roots(authorities), provider())
        .build()
        .expect("the caller has parsed a CA");
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(clock))
        .with_protocol_versions(&[&TLS13])
        .expect("the provider has TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier {
            standard,
            filesystem,
        }))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config
}

fn roots(authorities: &[Certificate]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.iter().map(Certificate::der));
    Arc::new(roots)
}

/// rustls prefers AES-256, which is slower and no stronger than the P-256 keys allow.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; aws-lc-rs has, at a much larger build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..rustls::crypto::ring::default_provider()
    })
}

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
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    filesystem: u128,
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

#[cfg(test)]
mod tests;
