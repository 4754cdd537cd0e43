//! Feeds corrupted tokens, capabilities, certificates and PEM files to their parsers.

use crate::{
    Token,
    hostile::{self, AUTHORITY, CLIENT, EXPORTED, Parser},
};
use dfs_hostile::{Counting, Trial};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn run(name: &str, parser: Parser, seeds: Vec<Vec<u8>>) {
    let trial = Trial {
        name,
        parser,
        seeds,
        inputs: 2000,
        allocated_max: 4 << 20,
    };
    trial.run();
}

#[test]
fn hostile_tokens() {
    let token = Token::new(vec!["alpha:7400".into(), "[::1]:7400".into()], &AUTHORITY).reveal();
    let seeds = vec![format!("sudo dfs join {token}\r\n").into(), token.into()];
    run("trust_token", hostile::token, seeds);
}

#[test]
fn hostile_capabilities() {
    run(
        "trust_capability",
        hostile::capability,
        vec![hostile::genuine().to_bytes()],
    );
}

#[test]
fn hostile_certificates() {
    let leaf = AUTHORITY.credentials(CLIENT).certificates().chain[0].clone();
    run("trust_certificate", hostile::certificate, vec![leaf.0]);
}

#[test]
fn hostile_files() {
    let credentials = AUTHORITY.credentials(CLIENT);
    let identity = credentials.certificates().chain[0].to_pem()
        + &AUTHORITY.certificate().to_pem()
        + credentials.key().to_pem().expose();
    let renewed = AUTHORITY.renewed().export().expose().clone();
    run(
        "trust_files",
        hostile::files,
        vec![EXPORTED.into(), identity.into(), renewed.into()],
    );
}
