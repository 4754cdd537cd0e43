//! The key file: the repository, its password and the storage's variables, as a shell can read them.

use crate::shared::{
    failure::{Failure, machine},
    place,
    text::{printable, shell_word},
};
use dfs_host::settings::{paths, read_text};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

const REPOSITORY: &str = "RESTIC_REPOSITORY";
const PASSWORD: &str = "RESTIC_PASSWORD";

/// The kinds of repository besides a folder. Each has the beginning of its credentials, which only
/// the key provides, and the beginnings of its options, which the environment may add to a key.
const SCHEMES: [(&str, Option<&str>, &[&str]); 8] = [
    ("s3", Some("AWS_"), &["RESTIC_AWS_"]),
    ("sftp", None, &[]),
    ("rest", Some("RESTIC_REST_"), &[]),
    ("b2", Some("B2_"), &[]),
    ("azure", Some("AZURE_"), &[]),
    ("gs", Some("GOOGLE_"), &[]),
    ("swift", Some("OS_"), &["ST_AUTH", "ST_USER", "ST_KEY"]),
    ("rclone", Some("RCLONE_CONFIG_"), &["RCLONE_"]),
];

/// The options of every repository.
const TUNING: [&str; 2] = ["RESTIC_COMPRESSION", "RESTIC_PACK_SIZE"];
/// The options of each storage with credentials, besides the proxies. All of those use HTTP.
const TLS: [&str; 3] = [CLIENT_CERTIFICATE, "SSL_CERT_FILE", "SSL_CERT_DIR"];
/// Another site has other proxies, so the environment overrides them. It may spell them in lower case.
const PROXIES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

const CERTIFICATE: &str = "RESTIC_CACERT";
const CLIENT_CERTIFICATE: &str = "RESTIC_TLS_CLIENT_CERT";
/// The variables that name a file. Another machine has it elsewhere, so the environment overrides them.
const FILES: [&str; 4] = [
    CERTIFICATE,
    CLIENT_CERTIFICATE,
    "GOOGLE_APPLICATION_CREDENTIALS",
    "RCLONE_CONFIG",
];

const HEAD: &str = "\
# The key to off-site backups of dfs. Store it away from those machines, and keep it secret.
# To restore:   dfs offsite restore THIS-FILE DIRECTORY
# Without dfs:  set -a; eval \"$(grep '^[A-Za-z]' THIS-FILE | tr -d '\\r')\"; restic restore latest:/files --tag complete --sparse --target DIRECTORY
";

/// A file with more bytes is no key.
const BYTES_MAX: u64 = 64 << 10;

/// The variables for restic.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key(pub(super) BTreeMap<String, String>);

/// Whether restic may get this variable only from the key. The caller's `RESTIC_HOST` would hide all backups.
pub(super) fn is_restics(name: &str) -> bool {
    is_credential(name) || name.starts_with("RESTIC_") && name != "RESTIC_CACHE_DIR"
}

fn is_credential(name: &str) -> bool {
    name == CERTIFICATE
        || SCHEMES
            .iter()
            .flat_map(|(_, start, _)| start)
            .any(|start| name.starts_with(start))
}

/// Whether a variable is an option of a repository with this scheme.
fn is_option(scheme: &str, name: &str) -> bool {
    let is_own = SCHEMES.iter().any(|(known, credentials, starts)| {
        let is_of_http = credentials.is_some() && (TLS.contains(&name) || PROXIES.contains(&name));
        *known == scheme && (is_of_http || starts.iter().any(|start| name.starts_with(start)))
    });
    TUNING.contains(&name) || is_own && !is_credential(name)
}

/// The variables of this process that a line of a key can hold.
fn environment() -> BTreeMap<String, String> {
    let mut all = BTreeMap::from_iter(
        std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
    );
    for name in PROXIES {
        if let Some(value) = all.remove(&name.to_lowercase()) {
            all.entry(name.to_owned()).or_insert(value);
        }
    }
    all.retain(|_, value| !value.contains(char::is_control));
    all
}

/// The copy on a machine that makes backups.
pub(super) fn installed() -> PathBuf {
    paths::settings().join("offsite.key")
}

impl Key {
    /// A new key, with this process's variables for the storage.
    pub(super) fn generate(repository: &str) -> Result<Key, Failure> {
        let repository = repository.trim();
        let scheme = repository
            .split_once(':')
            .map(|(scheme, _)| scheme)
            .filter(|scheme| !scheme.contains('/'));
        let mut all = BTreeMap::new();
        let repository = match scheme {
            Some("local") => return Key::generate(&repository["local:".len()..]),
            Some(scheme) if SCHEMES.iter().any(|(known, ..)| *known == scheme) => {
                let start = SCHEMES
                    .iter()
                    .find_map(|(known, start, _)| start.filter(|_| *known == scheme));
                all.extend(environment().into_iter().filter(|(name, _)| {
                    start.is_some_and(|start| name.starts_with(start) || name == CERTIFICATE)
                }));
                repository.to_owned()
            }
            Some(_) => {
                let why =
                    "a repository is a folder, sftp:USER@HOST:/PATH or s3:https://HOST/BUCKET";
                return Err(Failure::Declined(why.to_owned()));
            }
            None => {
                let folder = std::path::absolute(repository).map_err(machine("name the folder"))?;
                folder.display().to_string()
            }
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "no seed may reproduce a password"
        )]
        let password =
            String::from_iter(rand::random::<[u8; 24]>().map(|byte| format!("{byte:02x}")));
        all.extend([
            (REPOSITORY.to_owned(), repository),
            (PASSWORD.to_owned(), password),
        ]);
        Key(all).with_options(environment()).with_files()
    }

    /// Adds the options that the key lacks. Keys of 0.5.0 and earlier have none, and rely on the environment.
    fn with_options(mut self, environment: BTreeMap<String, String>) -> Key {
        let repository = self.0[REPOSITORY].clone();
        let scheme = repository.split_once(':').map_or("", |(scheme, _)| scheme);
        for (name, value) in environment {
            let is_open = PROXIES.contains(&name.as_str()) || !self.0.contains_key(&name);
            if is_open && is_option(scheme, &name) {
                self.0.insert(name, value);
            }
        }
        self
    }

    /// Takes the paths of files from the environment, and checks that they exist.
    fn with_files(mut self) -> Result<Key, Failure> {
        for (name, value) in self
            .0
            .iter_mut()
            .filter(|(name, _)| FILES.contains(&name.as_str()))
        {
            if let Some(path) =
                std::env::var_os(name).and_then(|path| std::path::absolute(path).ok())
            {
                *value = path.display().to_string();
            }
            if let Some(path) = value
                .split(',')
                .find(|path| !path.is_empty() && !Path::new(path).exists())
            {
                let path = printable(path.as_bytes());
                return Err(Failure::Declined(format!(
                    "{path} does not exist; set {name} to its new path, in the environment or in the key file"
                )));
            }
        }
        Ok(self)
    }

    pub(super) fn load(path: &Path) -> Result<Key, Failure> {
        let declined = |why| Failure::Declined(format!("{}{why}", shell_word(path)));
        let unread = |error| {
            declined(format!(
                ": {error}; name the key file that `dfs offsite init` wrote, and use sudo if it is root's"
            ))
        };
        let file =
            nix::unistd::access(path, nix::unistd::AccessFlags::R_OK).map_err(io::Error::from);
        let file = file.and_then(|()| path.metadata()).map_err(unread)?;
        if file.is_dir() || file.len() > BYTES_MAX {
            return Err(declined(
                " is no key; name the file that `dfs offsite init` wrote".to_owned(),
            ));
        }
        Key::parse(&read_text(path)?)
            .map_err(declined)?
            .with_options(environment())
            .with_files()
    }

    /// The key of this machine, unless a file is named.
    pub(super) fn chosen(named: Option<&Path>) -> Result<Key, Failure> {
        match named {
            None if installed().try_exists().is_ok_and(|exists| !exists) => Err(Failure::Declined(
                "this machine has no key; run `sudo dfs offsite init`, or `sudo dfs offsite join KEY`".to_owned(),
            )),
            _ => Key::load(named.unwrap_or(&installed())),
        }
    }

    /// The error never quotes a line, which may hold a secret.
    fn parse(text: &str) -> Result<Key, String> {
        let mut all = BTreeMap::new();
        let is_known = |name: &str| {
            is_credential(name)
                || [REPOSITORY, PASSWORD].contains(&name)
                || SCHEMES.iter().any(|(scheme, ..)| is_option(scheme, name))
        };
        let open = |line| {
            format!(
                ":{line}: a quote is not closed; use the whole file that `dfs offsite init` wrote"
            )
        };
        for (name, lines) in assignments(text, is_known).map_err(open)? {
            // A line break may have replaced a space, which only a path has.
            let spaced = Some(lines.join(" "))
                .filter(|path| path.starts_with('/') && Path::new(path).exists());
            all.insert(name.to_owned(), spaced.unwrap_or_else(|| lines.concat()));
        }
        match [REPOSITORY, PASSWORD]
            .into_iter()
            .find(|name| all.get(*name).is_none_or(String::is_empty))
        {
            Some(name) => Err(format!(
                " lacks {name}; use the whole file that `dfs offsite init` wrote"
            )),
            None => Ok(Key(all)),
        }
    }

    fn text(&self) -> String {
        let line = |(name, value): (&String, &String)| {
            format!("{name}='{}'\n", value.replace('\'', r"'\''"))
        };
        HEAD.to_owned() + &String::from_iter(self.0.iter().map(line))
    }

    /// Writes a new file durably. Never overwrites one.
    pub(super) fn create(&self, path: &Path) -> io::Result<()> {
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        let synced = file
            .write_all(self.text().as_bytes())
            .and_then(|()| file.sync_all());
        synced.inspect_err(|_| drop(fs::remove_file(path)))?;
        File::open(path.with_file_name("."))?.sync_all()
    }

    /// The repository, without a password in its address.
    pub(super) fn repository(&self) -> String {
        let text = &self.0[REPOSITORY];
        let shown = match text.split_once("://").zip(text.rsplit_once('@')) {
            Some(((scheme, _), (_, host))) => format!("{scheme}://{host}"),
            None => text.clone(),
        };
        printable(shown.as_bytes())
    }

    /// The repository, if it is a folder.
    pub(super) fn folder(&self) -> Option<&Path> {
        Some(Path::new(&self.0[REPOSITORY])).filter(|folder| folder.is_absolute())
    }

    /// Refuses a folder inside dfs, or on a disk that is not mounted.
    pub(super) fn check_place(&self) -> Result<(), Failure> {
        let check =
            |folder| place::refuse_mounted(folder).and_then(|()| place::refuse_bare(folder, None));
        self.folder().map_or(Ok(()), check)
    }
}
/// The last one stands for a curly quote in an encoding other than Unicode.
const SINGLE: [char; 5] = ['\'', '‘', '’', '‚', char::REPLACEMENT_CHARACTER];
const DOUBLE: [char; 4] = ['"', '“', '”', '„'];

/// The next assignment of a variable that `is_known`: the text before it, its name, and the text after `=`.
fn next(text: &str, is_known: fn(&str) -> bool) -> Option<(&str, &str, &str)> {
    text.match_indices('=').find_map(|(at, _)| {
        let head = text[..at].trim_end();
        let word = head.trim_end_matches(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'));
        let start = (word.len()..head.len()).find(|start| is_known(&head[*start..]))?;
        Some((&head[..start], &head[start..], &text[at + 1..]))
    })
}

/// Splits a value from the text after it. `None` if a quote stays open.
fn value(text: &str, is_known: fn(&str) -> bool) -> Option<(String, &str)> {
    let is_quote = |c| SINGLE.contains(&c) || DOUBLE.contains(&c);
    let mut rest = text.trim_start();
    if !rest.starts_with(is_quote) {
        let line = text.lines().next().unwrap_or_default();
        let line = next(line, is_known).map_or(line, |(before, ..)| before);
        return Some((shlex::split(line)?.join(" "), &text[line.len()..]));
    }
    let mut value = String::new();
    while let Some(open) = rest.chars().next().filter(|c| is_quote(*c)) {
        let own = next(rest, is_known).map_or(rest, |(before, ..)| before);
        let closing = match open {
            '\'' | '"' if own.matches(open).count() > 1 || !own.contains(['’', '”']) => {
                &[open][..]
            }
            _ if SINGLE.contains(&open) => &SINGLE,
            _ => &DOUBLE,
        };
        let (part, after) = rest[open.len_utf8()..].split_once(closing)?;
        // Only double quotes have escapes.
        value += &match open {
            '"' => shlex::split(&format!("\"{part}\""))?.concat(),
            _ => part.to_owned(),
        };
        rest = after;
        while let Some(after) = rest
            .strip_prefix('\\')
            .and_then(|rest| rest.strip_prefix(SINGLE))
        {
            value.push('\'');
            rest = after;
        }
    }
    Some((value, rest))
}

/// The variables with the lines of their values, or the number of a line whose quote stays open.
///
/// A joined key is one comment. So those in comments count too, but come first, and later ones override them.
fn assignments(text: &str, is_known: fn(&str) -> bool) -> Result<Vec<(&str, Vec<String>)>, usize> {
    let (mut rest, mut plain, mut commented) = (text, Vec::new(), Vec::new());
    while let Some((before, name, after)) = next(rest, is_known) {
        let above = &text[..text.len() - rest.len() + before.len()];
        let line = above.rsplit('\n').next().unwrap_or_default().trim();
        let is_disabled = line.trim_end_matches("export").trim_end().ends_with('#');
        let found = value(after, is_known).filter(|_| !is_disabled);
        let is_comment = line.starts_with('#') || line.contains(" #");
        let Some((value, after)) = found else {
            rest = is_comment
                .then_some(after)
                .ok_or_else(|| above.split('\n').count())?;
            continue;
        };
        let margin: &[char] = if value.contains('\n') {
            &['>', ' ', '\t']
        } else {
            &[]
        };
        let lines = value.split('\n').map(|line| line.trim_matches(margin));
        let list = if is_comment {
            &mut commented
        } else {
            &mut plain
        };
        list.push((name, lines.map(str::to_owned).collect()));
        rest = after;
    }
    commented.append(&mut plain);
    Ok(commented)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_people_save_it() {
        let key = Key::generate("/backups/it's a #1").unwrap();
        let (folder, text) = (tempfile::tempdir().unwrap(), key.text());
        let utf16 = Vec::from_iter(
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes),
        );
        let edited = text
            .replace("\nRESTIC", "\n\n  export RESTIC")
            .replace('=', " = ");
        let variants = [
            format!("\u{feff}{text}"),
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
            edited,
            text.replace("/backups", "/back \n\tups"),
            text.replace("'\n", "’\n"),
            text.replace('\'', "\u{fffd}"),
            text.replace('\n', " "),
            text.replace('\n', ""),
            text.replace("/backups", "/back\nups").replace('\n', "\n> "),
            text.replace("='", "=‘").replace('\'', "’"),
            format!(
                "Dear all,\n{text}# RESTIC_REPOSITORY='/old'\n# was RESTIC_PASSWORD=x\nPATH=/bin"
            ),
        ];
        for bytes in variants.map(String::into_bytes).into_iter().chain([utf16]) {
            fs::write(folder.path().join("key"), &bytes).unwrap();
            assert!(
                Key::load(&folder.path().join("key")).unwrap() == key,
                "{}",
                bytes.escape_ascii()
            );
        }
    }

    #[test]
    fn the_environment_adds_only_options_of_the_storage_to_a_key() {
        let options =
            "RESTIC_TLS_CLIENT_CERT RESTIC_AWS_ASSUME_ROLE_ARN ST_KEY RCLONE_CONFIG HTTPS_PROXY";
        let others = "AWS_PROFILE RCLONE_CONFIG_FAR_TYPE RESTIC_CACERT RESTIC_HOST RESTIC_PASSWORD";
        let names = options.split(' ').chain(others.split(' '));
        let environment =
            BTreeMap::from_iter(names.map(|name| (name.to_owned(), "added".to_owned())));
        for (repository, lines, expected) in [
            ("/folder", "", ""),
            ("sftp:h:/r", "", ""),
            (
                "s3:h/r",
                "",
                "HTTPS_PROXY RESTIC_AWS_ASSUME_ROLE_ARN RESTIC_TLS_CLIENT_CERT",
            ),
            ("swift:c:/", "", "HTTPS_PROXY RESTIC_TLS_CLIENT_CERT ST_KEY"),
            (
                "swift:c:/",
                "ST_KEY=own\nHTTPS_PROXY=old",
                "HTTPS_PROXY RESTIC_TLS_CLIENT_CERT",
            ),
            (
                "rclone:far:",
                "",
                "HTTPS_PROXY RCLONE_CONFIG RESTIC_TLS_CLIENT_CERT",
            ),
        ] {
            let key = Key::parse(&format!("{REPOSITORY}={repository}\n{PASSWORD}=p\n{lines}"));
            let key = key.unwrap().with_options(environment.clone());
            let added = key.0.iter().filter(|(_, value)| *value == "added");
            assert_eq!(
                Vec::from_iter(added.map(|(name, _)| name.as_str())).join(" "),
                expected
            );
            assert!(Key::parse(&key.text()).unwrap() == key);
        }
    }

    #[test]
    fn a_wrong_line_is_named_but_not_quoted() {
        for line in [
            "PATH=/secret",
            "RESTIC_PASSWORD='secret",
            "secret",
            "RESTIC_PASSWORD_COMMAND=secret",
        ] {
            let why = Key::parse(&format!("# a\n{line}")).err().unwrap();
            let expected = if line.contains('\'') {
                ":2: "
            } else {
                " lacks "
            };
            assert!(
                why.starts_with(expected) && !why.contains("secret"),
                "{why}"
            );
        }
        assert!(
            Key::parse("RESTIC_REPOSITORY=/a")
                .err()
                .unwrap()
                .contains(PASSWORD)
        );
        assert_eq!(
            Key::generate("rest:https://u:secret@h/r")
                .unwrap()
                .repository(),
            "rest:https://h/r"
        );
    }
}
