//! Reads and writes the PEM files of identities and of the authority.
//!
//! Files are replaced atomically, and only their owner can read them. Errors never quote content.

use crate::secret::Secret;
use pem::{EncodeConfig, LineEnding, Pem};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, fchown},
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;

/// Bounds the read of a wrong file. A long chain of RSA certificates takes 10 KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The reason why keys or certificates are unusable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// A PEM section has wrong delimiters or characters.
    #[error("the PEM text is damaged; copy the file again")]
    Pem,
    /// A PEM section with this label is absent or incomplete.
    #[error("expected a complete section -----BEGIN {0}-----; copy the file again")]
    Missing(&'static str),
    /// The private key cannot sign.
    #[error("expected an unencrypted ECDSA, Ed25519 or RSA key")]
    Key,
    /// The certificate is not X.509.
    #[error("the certificate is damaged; copy the file again")]
    Certificate,
    /// The certificate's signer is no CA of dfs.
    #[error("the certificate comes neither from a dfs master nor from `dfs authority issuer`")]
    Issuer,
    /// The certificate names no identity, or several.
    #[error("the certificate needs exactly one DNS name that `dfs identity add` printed")]
    Name,
    /// The certificate is for another key.
    #[error("the certificate does not belong to the private key; replace both together")]
    Mismatch,
}

/// The reason why a file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum FileProblem {
    /// The system refused the access.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The content is wrong.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The file holds a secret, and its mode lets all users read it.
    #[error("all users can read this key; run `chmod o-r` on it (Kubernetes: defaultMode: 0440)")]
    Exposed,
}

/// A file of an identity or of the authority is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct FileError {
    /// The file or folder.
    pub path: PathBuf,
    /// The cause.
    pub problem: FileProblem,
}

impl FileError {
    pub(crate) fn at<P: Into<FileProblem>>(path: &Path) -> impl Fn(P) -> Self {
        move |problem| FileError {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }

    /// Whether this user lacks the permission for the file.
    pub fn is_denied(&self) -> bool {
        matches!(&self.problem, FileProblem::Io(e) if e.kind() == io::ErrorKind::PermissionDenied)
    }
}

/// The sections of PEM text, as labels and content. Text between sections is ignored.
pub(crate) struct Sections(Vec<(String, Secret<Vec<u8>>)>);

impl Sections {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Invalid> {
        let sections = pem::parse_many(text).map_err(|_| Invalid::Pem)?;
        let split = |pem: Pem| (pem.tag().to_owned(), Secret::new(pem.into_contents()));
        Ok(Sections(sections.into_iter().map(split).collect()))
    }

    pub(crate) fn all(&self, label: &'static str) -> impl Iterator<Item = &[u8]> {
        let matching = self.0.iter().filter(move |(found, _)| found == label);
        matching.map(|(_, content)| content.expose().as_slice())
    }

    pub(crate) fn first(&self, label: &'static str) -> Result<&[u8], Invalid> {
        self.all(label).next().ok_or(Invalid::Missing(label))
    }

    fn has_secret(&self) -> bool {
        let mut labels = self.0.iter().map(|(label, _)| label);
        labels.any(|label| label.ends_with("PRIVATE KEY") || label.ends_with("SECRET"))
    }
}

/// Encodes one PEM section.
pub(crate) fn section(label: &str, content: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, content), config)
}

pub(crate) fn exists(path: &Path) -> Result<bool, FileError> {
    path.try_exists().map_err(FileError::at(path))
}

/// Reads a PEM file and decodes it. Rejects a secret that all users can read.
pub(crate) fn read<T>(
    path: &Path,
    decode: impl FnOnce(&Sections) -> Result<T, Invalid>,
) -> Result<T, FileError> {
    let attempt = || {
        let file = File::open(path)?;
        let public = file.metadata()?.mode() & 0o004 != 0;
        let mut text = zeroize::Zeroizing::new(Vec::new());
        file.take(FILE_BYTES_MAX).read_to_end(&mut text)?;
        let sections = Sections::parse(&text)?;
        if public && sections.has_secret() {
            return Err(FileProblem::Exposed);
        }
        Ok(decode(&sections)?)
    };
    attempt().map_err(FileError::at(path))
}

/// Replaces the file atomically and durably, with mode 0600. A new folder gets mode 0700.
pub fn write_private(path: &Path, text: &str) -> Result<(), FileError> {
    let folder = folder_of(path);
    make_folder(folder).map_err(FileError::at(folder))?;
    let written = replace_file(path, text, |file| {
        inherit_owner(file, folder);
        Ok(())
    });
    written.map_err(FileError::at(path))
}

/// The start of the temporary names of [`replace_file`]. A killed process can leave such a file.
pub const DRAFT_PREFIX: &str = ".new-";

/// Replaces a file atomically and durably, also beside other processes that do the same. The new
/// file has mode 0600, unless `prepare` changes that. A failure leaves no draft.
pub fn replace_file(
    path: &Path,
    text: &str,
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let mut draft = NamedTempFile::with_prefix_in(DRAFT_PREFIX, folder_of(path))?;
    draft.as_file_mut().write_all(text.as_bytes())?;
    prepare(draft.as_file())?;
    draft.as_file().sync_all()?;
    draft.persist(path)?;
    File::open(folder_of(path))?.sync_all()
}

fn folder_of(path: &Path) -> &Path {
    let folder = path.parent().filter(|above| *above != Path::new(""));
    folder.unwrap_or(Path::new("."))
}

/// Gives a file that root writes into a private folder to the folder's owner, which must read it.
fn inherit_owner(file: &File, folder: &Path) {
    if let Ok(folder) = fs::metadata(folder)
        && folder.mode() & 0o777 == 0o700
    {
        let _ = fchown(file, Some(folder.uid()), Some(folder.gid()));
    }
}

fn make_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    folder.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    File::open(folder.join(".."))?.sync_all()
}
