//! Builds rustls configurations: TLS 1.3, the file system's own CA, and no resumption.
//!
//! A resumed session would skip the verification of certificates.

use super::verifier::Verifier;
use crate::{
    files::Invalid,
    identity::{
        certificate::Certificate,
        credentials::Credentials,
        principal::{Principal, Role},
    },
};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier},
    crypto::{CryptoProvider, ring::cipher_suite},
    pki_types::{ServerName, UnixTime},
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
