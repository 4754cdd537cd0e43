//! The connection handshake, which exchanges protocol version, service and file system before any
//! frame.
//!
//! The dialer sends a greeting. The listener replies with a welcome, or with a refusal and then
//! closes. A record's layout never changes, so any two versions can report their mismatch.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | `d5 64 66 73` (`\xd5dfs`) |
//! | 4 | 2 | protocol version of the sender |
//! | 6 | 1 | kind: 1 greeting, 2 welcome, 3 refusal, 4 inquiry, 5 authorities |
//! | 7 | 1 | in a welcome or authorities, the listener's revision; otherwise 0 |
//! | 8 | 4 | length of the body, at most 4,096 |
//! | 12 | 4 | crc32c of bytes 0 to 11 and the body |
//! | 16 | | body in postcard; specific to the protocol version |
//!
//! | record | body |
//! |---|---|
//! | greeting | service (0 master, 1 control, 2 minion, 3 admin, 4 trust, 5 join, 6 consensus, 7 locator, 8 relay), file system id (`Option<u128>`) |
//! | welcome | file system id (`Option<u128>`), minion id (`Option<u32>`), build (text), path of the listener's Unix socket (`Option<text>`) |
//! | refusal | one of: 0 version; 1 file system (listener's id, dialer's id); 2 no such service (service); 3 malformed (text); 4 no identity; 5 denied (text); 6 not the leader (list of addresses) |
//! | inquiry | empty |
//! | authorities | file system id (`Option<u128>`), list of DER certificates; empty if the listener has no identity |
//!
//! A secured file system extends two bodies. A greeting on a Unix socket adds the dialer's file system and identity
//! (number, role). A welcome adds the listener's identity (`Option`) and whether plain TCP is allowed.

use crate::{
    checksum::Crc32c,
    id::{FilesystemId, MinionId},
};
use dfs_trust::{Certificate, Principal};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The version of the protocol after the handshake. Increment it for every incompatible change.
pub const PROTOCOL_VERSION: u16 = 7;

/// Counts the additions to this version that a listener decodes. Its answers carry the number.
const REVISION: u8 = 20;
/// The revision of the previous release. A dialer rejects lower ones.
pub(crate) const PREVIOUS_REVISION: u8 = 19;

/// The version of the previous release, which is the oldest that works beside this one.
pub const PREVIOUS_RELEASE: &str = "0.6.0";

/// Completes a sentence about a peer that is older than [`PREVIOUS_RELEASE`].
pub fn too_old() -> String {
    format!(
        "runs a release before {PREVIOUS_RELEASE}: upgrade all machines to {PREVIOUS_RELEASE} first, or stop all daemons and mounts, and upgrade them at once"
    )
}

/// The mark of a revoked identity in a refusal. It is part of the protocol, because a peer that is_previous
/// can neither send nor decode a new kind of refusal.
pub const REVOKED: &str = "is revoked";

const MAGIC: [u8; 4] = [0xd5, b'd', b'f', b's'];
const HEAD_BYTES: usize = 16;
/// Room for several CA certificates.
const BODY_BYTES_MAX: usize = 4096;

/// The service that a dialer requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ServiceKind {
    /// Client -> master.
    Master,
    /// Minion -> master.
    Control,
    /// Client or minion -> minion.
    Minion,
    /// `dfs` -> master.
    Admin,
    /// Any member -> master, about identities.
    Trust,
    /// A joining machine -> master.
    Join,
    /// Master -> master.
    Consensus,
    /// Any process -> any master, about the leader.
    Locator,
    /// Any process -> a follower, which passes the bytes after the handshake on to its leader.
    Relay,
}

impl ServiceKind {
    /// Whether every master of a group offers the service. Only the leader offers the others.
    pub fn is_of_group(self) -> bool {
        matches!(
            self,
            ServiceKind::Consensus | ServiceKind::Locator | ServiceKind::Relay
        )
    }
}

impl fmt::Display for ServiceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ServiceKind::Master => "master",
            ServiceKind::Control => "control",
            ServiceKind::Minion => "minion",
            ServiceKind::Admin => "admin",
            ServiceKind::Trust => "trust",
            ServiceKind::Join => "join",
            ServiceKind::Consensus => "consensus",
            ServiceKind::Locator => "locator",
            ServiceKind::Relay => "relay",
        })
    }
}

/// The dialer's handshake message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The requested service.
    pub service: ServiceKind,
    /// The dialer's file system; `None` if not yet known.
    pub filesystem: Option<FilesystemId>,
}

/// The listener's handshake message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The listener's file system; `None` if not yet known.
    pub filesystem: Option<FilesystemId>,
    /// The listener's id, if it is a registered minion.
    pub minion: Option<MinionId>,
    /// The build version, for display.
    pub build: String,
    /// The path of the listener's additional Unix socket, for peers on the same host.
    pub socket: Option<String>,
}

/// The extension of a greeting on a local link: the dialer's identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Named {
    pub(crate) filesystem: FilesystemId,
    pub(crate) principal: Principal,
}

/// The extension of a welcome: the listener's identity and policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secured {
    pub(crate) principal: Option<Principal>,
    /// Whether plain TCP is still allowed.
    pub(crate) plain: bool,
}

/// The answer to an inquiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authorities {
    pub(crate) filesystem: Option<FilesystemId>,
    /// The CA certificates; none if the listener has no identity.
    pub(crate) certificates: Vec<Certificate>,
}

/// The listener's rejection, sent instead of its welcome. The texts are for the listener's log.
/// Add variants only at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The record carries the listener's version.
    #[error("it speaks another protocol version")]
    Version,
    #[error("it belongs to file system {dialer}, this daemon to {listener}")]
    Filesystem {
        listener: FilesystemId,
        dialer: FilesystemId,
    },
    #[error("it wants the {0} service, which is not offered here")]
    Service(ServiceKind),
    /// The greeting is malformed.
    #[error("{0}")]
    Malformed(String),
    #[error("it has no identity; `dfs invite` admits a machine")]
    NoIdentity,
    /// The daemon rejects this caller.
    #[error("{0}")]
    Denied(String),
    /// This master does not lead. The addresses are those of its group, the leader's first.
    #[error("this master does not lead")]
    NotLeader(Vec<String>),
}

/// The type of a handshake record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Greeting = 1,
    Welcome = 2,
    Refusal = 3,
    /// Asks for the CA certificates, in place of a greeting.
    Inquiry = 4,
    Authorities = 5,
}

/// A received record. Its body can be decoded only by the same protocol version.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) version: u16,
    pub(crate) kind: Kind,
    pub(crate) revision: u8,
    pub(crate) body: Vec<u8>,
}

impl Record {
    /// Decodes the body's message, and its extension if there is one.
    pub(crate) fn extended<T, E>(&self) -> postcard::Result<(T, Option<E>)>
    where
        T: DeserializeOwned,
        E: DeserializeOwned,
    {
        match postcard::take_from_bytes(&self.body)? {
            (message, []) => Ok((message, None)),
            (message, rest) => Ok((message, Some(postcard::from_bytes(rest)?))),
        }
    }
}

/// Why no record could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotARecord {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it does not speak the protocol of dfs")]
    Foreign,
    #[error("its handshake is damaged")]
    Damaged,
}

/// Encodes a record.
pub(crate) fn encode(version: u16, kind: Kind, body: &impl Serialize) -> Vec<u8> {
    let body = postcard::to_stdvec(body).expect("plain data serialises");
    let len = u32::try_from(body.len()).expect("bodies are short");
    let mut bytes = Vec::with_capacity(HEAD_BYTES + body.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&version.to_le_bytes());
    let revision = match kind {
        Kind::Welcome | Kind::Authorities => REVISION,
        Kind::Greeting | Kind::Refusal | Kind::Inquiry => 0,
    };
    bytes.extend_from_slice(&[kind as u8, revision]);
    bytes.extend_from_slice(&len.to_le_bytes());
    let sum = Crc32c::of_parts([&bytes[..], &body]);
    bytes.extend_from_slice(&sum.0.to_le_bytes());
    bytes.extend_from_slice(&body);
    bytes
}

/// Sends a record of our version.
pub(crate) async fn send(
    link: &mut (impl AsyncWrite + Unpin),
    kind: Kind,
    body: &impl Serialize,
) -> io::Result<()> {
    link.write_all(&encode(PROTOCOL_VERSION, kind, body))
        .await?;
    link.flush().await
}

/// Sends a record of our version, with an optional extension.
pub(crate) async fn send_extended(
    link: &mut (impl AsyncWrite + Unpin),
    kind: Kind,
    message: &impl Serialize,
    extension: Option<impl Serialize>,
) -> io::Result<()> {
    match extension {
        Some(extension) => send(link, kind, &(message, extension)).await,
        None => send(link, kind, message).await,
    }
}

/// Receives a record of any version.
pub(crate) async fn receive(link: &mut (impl AsyncRead + Unpin)) -> Result<Record, NotARecord> {
    let mut head = [0; HEAD_BYTES];
    link.read_exact(&mut head[..MAGIC.len()]).await?;
    if head[..MAGIC.len()] != MAGIC {
        return Err(NotARecord::Foreign);
    }
    link.read_exact(&mut head[MAGIC.len()..]).await?;
    let word = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let len = word(8) as usize;
    if len > BODY_BYTES_MAX {
        return Err(NotARecord::Damaged);
    }
    let mut body = vec![0; len];
    link.read_exact(&mut body).await?;
    if Crc32c::of_parts([&head[..12], &body]).0 != word(12) {
        return Err(NotARecord::Damaged);
    }
    let kind = match head[6] {
        1 => Kind::Greeting,
        2 => Kind::Welcome,
        3 => Kind::Refusal,
        4 => Kind::Inquiry,
        5 => Kind::Authorities,
        _ => return Err(NotARecord::Damaged),
    };
    let version = u16::from_le_bytes([head[4], head[5]]);
    Ok(Record {
        version,
        kind,
        revision: head[7],
        body,
    })
}
