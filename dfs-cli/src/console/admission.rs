//! [`Admission`]: admits only requests with the secret, and passes them to the command's loop.
//!
//! All users of a machine can connect to loopback. The secret is the first part of each path and no cookie,
//! because a browser would send a cookie to every other port of this machine too.

use crate::failure::{Failure, machine};
use dfs_console::{Location, asset};
use dfs_host::monitor::{Reply, Scrape, Site};
use rand::{TryRng, rngs::SysRng};
use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};
use subtle::ConstantTimeEq;
use tokio::sync::{mpsc, oneshot};

/// The hexadecimal digits of a secret.
const SECRET_DIGITS: usize = 32;

/// A request for a view, and the way back for its document.
pub(super) type Visit = (Location, oneshot::Sender<String>);

/// The site of the HTTP endpoint.
pub(super) struct Admission {
    pub(super) secret: String,
    /// A secret that ends with this process. An open page goes on polling when any user can take the port.
    pub(super) passing: String,
    pub(super) visits: mpsc::Sender<Visit>,
}

impl Admission {
    /// The part of a target after the secret, which begins with a slash.
    fn behind<'a>(&self, target: &'a str) -> Option<&'a str> {
        [&self.secret, &self.passing]
            .into_iter()
            .find_map(|secret| {
                let (given, rest) = target.strip_prefix('/')?.split_at_checked(secret.len())?;
                let is_right: bool = given.as_bytes().ct_eq(secret.as_bytes()).into();
                (is_right && rest.starts_with('/')).then_some(rest)
            })
    }
}

impl Site for Admission {
    fn admits(&self, path: &str) -> bool {
        self.behind(path).is_some()
    }

    /// The path of the metrics lacks the secret, so it is never admitted.
    fn measure(&self, _: &mut Scrape<'_>) {}

    fn page(&self, target: &str) -> Option<Reply> {
        let target = self.behind(target)?;
        let Some(location) = Location::parse(target) else {
            let mut asset = asset(target)?;
            if target == "/page.js" {
                asset.body += &format!("home = \"/{}/\";\n", self.passing);
            }
            return Some(asset);
        };
        let (sender, document) = oneshot::channel();
        self.visits.blocking_send((location, sender)).ok()?;
        document.blocking_recv().ok().map(Reply::html)
    }
}

/// A new secret, or that of `file`. A missing file is created with the new one.
pub(super) fn secret(file: Option<&Path>) -> Result<String, Failure> {
    let mut bytes = [0; SECRET_DIGITS / 2];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| machine("make a secret")(std::io::Error::other(error)))?;
    let new = format!("{:032x}", u128::from_le_bytes(bytes));
    let Some(file) = file else { return Ok(new) };
    let failed = |why: String| {
        Failure::Declined(format!(
            "--secret-file {}: {why}",
            crate::text::shell_word(file)
        ))
    };
    let saved = match File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)
    {
        Ok(mut created) => writeln!(created, "{new}").map(|()| new),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => fs::read_to_string(file),
        Err(error) => Err(error),
    };
    let saved = saved.map_err(|error| failed(error.to_string()))?;
    let saved = saved.trim_start_matches('\u{feff}').trim();
    match (SECRET_DIGITS..=256).contains(&saved.len())
        && saved.bytes().all(|byte| byte.is_ascii_alphanumeric())
    {
        true => Ok(saved.to_owned()),
        false => Err(failed(format!(
            "a secret has {SECRET_DIGITS} to 256 letters and digits; name a new file to get one"
        ))),
    }
}
