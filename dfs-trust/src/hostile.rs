//! Fuzz entry points for tokens, capabilities and identity files, used by tests and cargo-fuzz.

use crate::{
    authority::ca::Authority,
    capability::{Capability, Right, Terms},
    files::{Invalid, Sections},
    identity::{
        certificate::{Certificate, Certificates, IdentityId, Peer, Principal, Role},
        credentials::Credentials,
        key::PrivateKey,
    },
    tls::{WallClock, anonymous_config},
    token::Token,
};
use std::sync::LazyLock;

/// Acceptance, or the reason for rejection.
pub type Verdict = Result<(), String>;

/// A parser under test.
pub type Parser = fn(&[u8]) -> Verdict;

/// All parsers of this crate, by fuzz target name.
pub const PARSERS: &[(&str, Parser)] = &[
    ("trust_token", token),
    ("trust_capability", capability),
    ("trust_certificate", certificate),
    ("trust_files", files),
];

/// The exported authority of file system 1, made with OpenSSL.
pub(crate) const EXPORTED: &str = include_str!("authority/golden.pem");

pub(crate) static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| {
    let decoded = Sections::parse(EXPORTED.as_bytes()).and_then(|all| Authority::decode(&all));
    decoded.expect("the golden file is valid")
});

pub(crate) const CLIENT: Principal = Principal {
    id: IdentityId(17),
    role: Role::Client,
};

/// A capability for block 42 on the minions 2 and 3, in hour 5.
pub(crate) fn genuine() -> Capability {
    let terms = Terms {
        right: Right::Read,
        key_number: 5,
        identity: CLIENT.id,
        session: 9,
        ranges: Some(std::iter::once(10..20).collect()),
    };
    let keys = [2, 3].map(|minion| AUTHORITY.block_key(IdentityId(minion), 5));
    Capability::sign(terms, 1, 42, &keys)
}

/// Parses a token, which must survive a round trip.
pub fn token(bytes: &[u8]) -> Verdict {
    let token = String::from_utf8_lossy(bytes)
        .parse::<Token>()
        .map_err(reason)?;
    assert_eq!(token.reveal().parse(), Ok(token));
    Ok(())
}

/// Decodes and verifies a capability. Only the signed terms and replicas may pass.
pub fn capability(bytes: &[u8]) -> Verdict {
    let decoded = Capability::from_bytes(bytes).map_err(reason)?;
    assert_eq!(
        Capability::from_bytes(&decoded.to_bytes()).as_ref(),
        Ok(&decoded)
    );
    let keys = AUTHORITY.block_keys(IdentityId(2), 5);
    assert_eq!(
        decoded.verify(1, 42, &keys).map_err(reason)?,
        genuine().terms()
    );
    assert_eq!(decoded.replicas(), genuine().replicas());
    Ok(())
}

/// Reads DER as the CA that a joining machine receives, and as a peer's certificate.
pub fn certificate(bytes: &[u8]) -> Verdict {
    let certificate = Certificate(bytes.to_vec());
    anonymous_config(&certificate).map_err(reason)?;
    let peer = Peer::of(&[certificate.der()]).map_err(reason)?;
    assert_eq!(Some(peer.key), certificate.key_hash());
    assert_eq!(peer.external, peer.expires.is_some());
    Ok(())
}

/// Parses PEM as an authority or as an identity's files. The result must configure TLS.
pub fn files(bytes: &[u8]) -> Verdict {
    let sections = Sections::parse(bytes).map_err(reason)?;
    let credentials = match Authority::decode(&sections) {
        Ok(authority) => authority.credentials(CLIENT),
        Err(_) => identity(&sections).map_err(reason)?,
    };
    credentials.dial_config(WallClock::system());
    credentials.accept_config(WallClock::system());
    Ok(())
}

fn identity(sections: &Sections) -> Result<Credentials, Invalid> {
    let mut chain = Certificate::decode(sections)?;
    let authorities = chain.split_off(1);
    Credentials::new(
        PrivateKey::decode(sections)?,
        Certificates { chain, authorities },
    )
}

fn reason(error: impl ToString) -> String {
    error.to_string()
}
