//! The authority as a folder with `ca.crt`, `ca.key` and `secret`, and as one exported file.
//!
//! The three files must change together. A save first writes the exported form as `pending`, which
//! takes precedence until all three are durable.

use super::ca::{Authority, Previous};
use crate::{
    files::{self, FileError, Invalid, Sections},
    identity::{
        certificate::{Certificate, SignerName},
        key::PrivateKey,
    },
    secret::Secret,
};
use std::{fs, path::Path};

const FILES: [&str; 3] = ["ca.crt", "ca.key", "secret"];
const PENDING: &str = "pending";
const SECRET_LABEL: &str = "DFS SECRET";

impl Authority {
    /// Reads the folder. Returns `None` if it has none of the files.
    pub fn load(folder: &Path) -> Result<Option<Self>, FileError> {
        for name in FILES.into_iter().chain([PENDING]) {
            if files::exists(&folder.join(name))? {
                return Self::import(folder).map(Some);
            }
        }
        Ok(None)
    }

    /// Reads an exported file, or a copy of the folder.
    pub fn import(path: &Path) -> Result<Self, FileError> {
        if !path.is_dir() {
            return files::read(path, Self::decode);
        }
        if files::exists(&path.join(PENDING))? {
            return files::read(&path.join(PENDING), Self::decode);
        }
        let [certificates, key, secret] = FILES.map(|name| path.join(name));
        Self::assemble(
            &files::read(&certificates, Certificate::decode)?,
            files::read(&key, PrivateKey::decode)?,
            files::read(&secret, decode_secret)?,
        )
        .map_err(FileError::at(&certificates))
    }

    /// Decodes the text of [`Authority::export`].
    pub fn parse(exported: &Secret<String>) -> Result<Self, Invalid> {
        Self::decode(&Sections::parse(exported.expose().as_bytes())?)
    }

    /// Writes the folder durably. A crash leaves either this authority or the former one.
    pub fn save(&self, folder: &Path) -> Result<(), FileError> {
        let pending = folder.join(PENDING);
        files::write_private(&pending, self.export().expose())?;
        for (name, text) in FILES.into_iter().zip(self.texts()) {
            files::write_private(&folder.join(name), text.expose())?;
        }
        fs::remove_file(&pending).map_err(FileError::at(&pending))
    }

    /// The whole authority as PEM text.
    pub fn export(&self) -> Secret<String> {
        let texts = self.texts();
        Secret::new(texts.each_ref().map(|text| text.expose().as_str()).concat())
    }

    fn texts(&self) -> [Secret<String>; 3] {
        let mut certificates = self.certificate.to_pem();
        if let Some(previous) = &self.previous {
            certificates += &previous.certificate.to_pem();
            certificates += &previous.cross.to_pem();
        }
        let secret = files::section(SECRET_LABEL, self.secret.expose());
        [
            Secret::new(certificates),
            self.key.to_pem(),
            Secret::new(secret),
        ]
    }

    pub(crate) fn decode(sections: &Sections) -> Result<Self, Invalid> {
        let certificates = Certificate::decode(sections)?;
        Self::assemble(
            &certificates,
            PrivateKey::decode(sections)?,
            decode_secret(sections)?,
        )
    }

    fn assemble(
        certificates: &[Certificate],
        key: PrivateKey,
        secret: Secret<[u8; 32]>,
    ) -> Result<Self, Invalid> {
        let (certificate, previous) = match certificates {
            [own] => (own.clone(), None),
            [own, previous, cross] => {
                let (certificate, cross) = (previous.clone(), cross.clone());
                (own.clone(), Some(Previous { certificate, cross }))
            }
            _ => return Err(Invalid::Certificate),
        };
        let (name, hash) = (SignerName::of(&certificate.der())?, key.public.hash());
        if certificate.key_hash() != Some(hash) {
            return Err(Invalid::Mismatch);
        }
        if name.external || name.generation != hash.into() || key.public.point().is_none() {
            return Err(Invalid::Certificate);
        }
        Ok(Authority {
            name,
            key,
            certificate,
            secret,
            previous,
        })
    }
}

fn decode_secret(sections: &Sections) -> Result<Secret<[u8; 32]>, Invalid> {
    let bytes = sections.first(SECRET_LABEL)?.try_into();
    bytes
        .map(Secret::new)
        .map_err(|_| Invalid::Missing(SECRET_LABEL))
}
