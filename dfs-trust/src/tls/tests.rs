//! Runs TLS handshakes in memory, between identities of the same and of other authorities.

use crate::{
    Authority, Certificate, Certificates, Credentials, Expected, IdentityId, OtherFilesystem, Peer,
    Principal, PrivateKey, Role, WallClock, anonymous_config,
    authority::ca,
    explain,
    files::Sections,
    hostile::{AUTHORITY, CLIENT},
    identity::certificate::SignerName,
};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, Connection, Error, HandshakeKind, ServerConfig,
    ServerConnection,
};
use std::sync::Arc;

const YEAR_2030: u64 = 1_893_456_000;

fn principal(role: Role) -> Principal {
    Principal { role, ..CLIENT }
}

fn master(authority: &Authority) -> Credentials {
    authority.credentials(principal(Role::Master))
}

/// Returns the accepting end after a complete handshake.
fn handshake(
    dial: Arc<ClientConfig>,
    accept: Arc<ServerConfig>,
    expected: Expected,
) -> Result<Connection, Error> {
    let mut ends: [Connection; 2] = [
        ServerConnection::new(accept)?.into(),
        ClientConnection::new(dial, expected.name())?.into(),
    ];
    while let Some(sender) = ends.iter().position(|end| end.wants_write()) {
        let mut bytes = Vec::new();
        ends[sender].write_tls(&mut bytes).unwrap();
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            ends[1 - sender].read_tls(&mut rest).unwrap();
            ends[1 - sender].process_new_packets()?;
        }
    }
    let [accepted, dialed] = ends;
    assert!(!accepted.is_handshaking() && !dialed.is_handshaking());
    Ok(accepted)
}

fn link_at(
    now: u64,
    from: &Credentials,
    to: &Credentials,
    expected: Expected,
) -> Result<Peer, Error> {
    let clock = WallClock::new(move || now);
    let accepted = handshake(
        from.dial_config(clock.clone()),
        to.accept_config(clock),
        expected,
    )?;
    Ok(Peer::of(accepted.peer_certificates().unwrap()).unwrap())
}

fn link(from: &Credentials, master: &Credentials) -> Result<Peer, Error> {
    link_at(YEAR_2030, from, master, Expected::Master)
}

/// The holder of an intermediate CA's key.
struct External {
    name: SignerName,
    key: PrivateKey,
    chain: Vec<Certificate>,
}

impl External {
    fn new() -> Self {
        let issuer = AUTHORITY.issuer();
        let sections = Sections::parse((issuer.chain + issuer.key.expose()).as_bytes()).unwrap();
        External {
            name: SignerName {
                filesystem: 1,
                external: true,
                generation: AUTHORITY.generation(),
            },
            key: PrivateKey::decode(&sections).unwrap(),
            chain: Certificate::decode(&sections).unwrap(),
        }
    }

    fn sign(&self, fields: &rcgen::CertificateParams) -> (PrivateKey, Vec<Certificate>) {
        let key = PrivateKey::generate();
        let signed = ca::sign(fields, &key.public(), self.name, &self.key);
        (key, [vec![signed], self.chain.clone()].concat())
    }

    fn issue(&self, role: Role) -> Credentials {
        let mut fields = ca::identity_fields(principal(role));
        fields.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let (key, chain) = self.sign(&fields);
        let authorities = vec![AUTHORITY.certificate().clone()];
        Credentials::new(key, Certificates { chain, authorities }).unwrap()
    }
}

#[test]
fn no_date_affects_the_authoritys_own_certificates() {
    let client = AUTHORITY.credentials(CLIENT);
    let key = client.public_key().hash();
    for now in [0, YEAR_2030, 100 * YEAR_2030] {
        let peer = link_at(now, &client, &master(&AUTHORITY), Expected::Master);
        assert_eq!(
            peer,
            Ok(Peer {
                principal: CLIENT,
                key,
                external: false,
                expires: None
            })
        );
    }
}

#[test]
fn only_the_expected_daemon_is_accepted() {
    let client = AUTHORITY.credentials(CLIENT);
    for role in Role::ALL {
        let other = AUTHORITY.credentials(principal(role));
        let passes = |expected| link_at(0, &client, &other, expected).is_ok();
        assert_eq!(passes(Expected::Master), role == Role::Master);
        assert_eq!(passes(Expected::AnyMinion), role == Role::Minion);
        let daemon = matches!(role, Role::Master | Role::Minion);
        assert_eq!(passes(Expected::Exactly(principal(role))), daemon);
        assert!(!passes(Expected::Exactly(Principal {
            id: IdentityId(18),
            role
        })));
    }
}

#[test]
fn handshakes_use_aes_128_and_never_resume() {
    let mut eager = ClientConfig::clone(&anonymous_config(AUTHORITY.certificate()).unwrap());
    eager.resumption = rustls::client::Resumption::default();
    let (dial, accept) = (
        Arc::new(eager),
        master(&AUTHORITY).accept_config(WallClock::system()),
    );
    for _ in 0..2 {
        let end = handshake(dial.clone(), accept.clone(), Expected::Master).unwrap();
        assert_eq!(end.handshake_kind(), Some(HandshakeKind::Full));
        let suite = end.negotiated_cipher_suite().unwrap().suite();
        assert_eq!(suite, CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!(end.peer_certificates(), None);
    }
}

#[test]
fn another_authority_is_rejected_with_its_cause() {
    let client = AUTHORITY.credentials(CLIENT);
    let error = link(&client, &master(&Authority::generate(2))).unwrap_err();
    assert_eq!(
        OtherFilesystem::behind(&error),
        Some(OtherFilesystem { ours: 1, theirs: 2 })
    );
    let error = link(&client, &master(&Authority::generate(1))).unwrap_err();
    assert!(explain(&error).contains("join again"));
}

#[test]
fn machines_change_to_a_renewed_authority_in_any_order() {
    let during = AUTHORITY.renewed();
    let stages = [&AUTHORITY, &during, &during.without_previous()];
    for (dialing, from) in stages.iter().enumerate() {
        for (accepting, to) in stages.iter().enumerate() {
            let client = from.credentials(CLIENT);
            assert_eq!(
                link(&client, &master(to)).is_ok(),
                dialing.abs_diff(accepting) < 2
            );
            assert_eq!(to.is_current(&client.holding()), dialing == accepting);
        }
    }
}

#[test]
fn an_external_certificate_expires() {
    let (client, master) = (External::new().issue(Role::Client), master(&AUTHORITY));
    let peer = link(&client, &master).unwrap();
    assert_eq!((peer.external, peer.expires), (true, Some(YEAR_2030)));
    let error = link_at(YEAR_2030 + 1, &client, &master, Expected::Master).unwrap_err();
    assert!(explain(&error).contains("expired"));
}

#[test]
fn an_external_issuer_certifies_only_clients() {
    let (external, master) = (External::new(), master(&AUTHORITY));
    for role in Role::ALL {
        assert_eq!(
            link(&external.issue(role), &master).is_ok(),
            role == Role::Client
        );
    }
    assert!(link(&master, &external.issue(Role::Master)).is_err());

    // A further issuer with the CA's name would hide that its certificates are external.
    let name = SignerName {
        external: false,
        ..external.name
    };
    let (key, chain) = external.sign(&ca::signer_fields(name));
    assert!(link(&External { name, key, chain }.issue(Role::Client), &master).is_err());
}
