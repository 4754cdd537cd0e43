//! The join token: `ADDRESS[,ADDRESS]/HASH/SECRET`, with hash and secret in base32.
//!
//! The hash lets a joining machine verify the master before it sends the secret (T8).

use crate::{authority::ca::Authority, identity::certificate::Certificate, secret::JoinSecret};
use data_encoding::BASE32_NOPAD;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// An invitation for one machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// The masters' addresses.
    pub addresses: Vec<String>,
    /// The first half of the hash of the CA's key.
    pub authority: [u8; 16],
    /// The proof of the invitation.
    pub secret: JoinSecret,
}

impl Token {
    /// Makes a token with a random secret.
    pub fn new(addresses: Vec<String>, authority: &Authority) -> Self {
        Token {
            addresses,
            authority: authority.key_hash().prefix(),
            secret: JoinSecret::random(),
        }
    }

    /// The text to paste, which the caller must not log.
    pub fn reveal(&self) -> String {
        let [hash, secret] = [&self.authority, self.secret.expose()]
            .map(|bytes| BASE32_NOPAD.encode(bytes).to_ascii_lowercase());
        format!("{}/{hash}/{secret}", self.addresses.join(","))
    }

    /// Whether `ca` has the key of the inviting authority.
    pub fn matches(&self, ca: &Certificate) -> bool {
        ca.key_hash().map(|hash| hash.prefix()) == Some(self.authority)
    }
}

/// The text is no token. The message never quotes it, because it may contain the secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// A part is absent.
    #[error("a token has the form HOST:PORT/HASH/SECRET; `sudo dfs invite` prints one")]
    Form,
    /// An address is empty or has impossible characters.
    #[error("the token does not begin with HOST:PORT; copy all of it again")]
    Address,
    /// The hash or the secret is not 26 base32 digits.
    #[error("the token is cut off or mistyped; copy all of it again")]
    Digits,
}

impl FromStr for Token {
    type Err = BadToken;

    /// Ignores case, quotes, wrapped lines and a leading `dfs join`.
    fn from_str(text: &str) -> Result<Self, BadToken> {
        let text = text.split_once("dfs join ").map_or(text, |(_, rest)| rest);
        let text = text.replace(
            |c: char| c.is_whitespace() || "\u{feff}'\"`".contains(c),
            "",
        );
        let mut parts = text.splitn(3, '/');
        let mut part = || parts.next().ok_or(BadToken::Form);
        let (addresses, hash, secret) = (part()?, part()?, part()?);
        Ok(Token {
            addresses: addresses
                .split(',')
                .map(address)
                .collect::<Result<_, _>>()?,
            authority: digits(hash)?,
            secret: JoinSecret::new(digits(secret)?),
        })
    }
}

fn address(text: &str) -> Result<String, BadToken> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:[]%".contains(c);
    let valid = !text.is_empty() && text.chars().all(allowed);
    valid.then(|| text.to_owned()).ok_or(BadToken::Address)
}

fn digits(text: &str) -> Result<[u8; 16], BadToken> {
    let bytes = BASE32_NOPAD.decode(text.to_ascii_uppercase().as_bytes());
    let bytes = bytes.map_err(|_| BadToken::Digits)?;
    bytes.try_into().map_err(|_| BadToken::Digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str =
        "10.0.0.1:7400,[::1]:7400/aeaqcaibaeaqcaibaeaqcaibae/aibaeaqcaibaeaqcaibaeaqcai";

    #[test]
    fn a_token_is_read_as_people_paste_it() {
        let token = Token {
            addresses: vec!["10.0.0.1:7400".into(), "[::1]:7400".into()],
            authority: [1; 16],
            secret: JoinSecret::new([2; 16]),
        };
        assert_eq!(token.reveal(), GOLDEN);
        for pasted in [
            GOLDEN.to_uppercase(),
            format!("\u{feff} {GOLDEN}\r\n"),
            format!("  sudo dfs join '{GOLDEN}'\n"),
            format!("{}\n  {}", &GOLDEN[..40], &GOLDEN[40..]),
        ] {
            assert_eq!(pasted.parse().as_ref(), Ok(&token), "{pasted}");
        }
        assert!(format!("{token:?}").contains("secret: ***"));
    }

    #[test]
    fn an_incomplete_token_is_rejected() {
        for end in 0..GOLDEN.len() {
            assert!(GOLDEN[..end].parse::<Token>().is_err(), "{end}");
        }
        let escape = format!("\x1b{GOLDEN}");
        assert_eq!(escape.parse::<Token>(), Err(BadToken::Address));
    }

    #[test]
    fn a_token_matches_only_its_authority() {
        let authority = Authority::generate(1);
        let token = Token::new(Vec::new(), &authority);
        assert!(token.matches(authority.certificate()));
        assert!(!token.matches(Authority::generate(1).certificate()));
        assert!(!token.matches(&Certificate(Vec::new())));
    }
}
