//! Errors in settings. Each message names the origin of the value, the key and the remedy.

use std::{fmt, io, path::PathBuf};

/// The exit code for invalid settings: a restart would fail in the same way.
pub const WRONG: u8 = 2;

/// The place where a value was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A flag or a positional argument.
    CommandLine,
    /// An environment variable.
    Variable(String),
    /// A file, and a line counted from 1.
    File(PathBuf, usize),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::CommandLine => f.write_str("command line"),
            Origin::Variable(name) => write!(f, "variable {name}"),
            Origin::File(path, line) => write!(f, "{}:{line}", path.display()),
        }
    }
}

/// The settings could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The command line is wrong, or asks for help.
    #[error(transparent)]
    #[cfg(feature = "programs")]
    CommandLine(#[from] clap::Error),
    /// The file is missing or unreadable.
    #[error("cannot read the settings in {}: {source}; name another file with --config", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is not TOML.
    #[error(
        "{origin}: invalid TOML; set each key once, as key = \"value\" or key = [\"one\", \"two\"], \
         with straight quotes and plain spaces\n{source}"
    )]
    Syntax {
        /// The file and the line.
        origin: Origin,
        /// The parser's report, which quotes the line.
        source: Box<toml::de::Error>,
    },
    /// The file has bytes that are no text, outside its comments.
    #[error("{0}: the line has an unknown encoding; save the file as UTF-8")]
    Encoding(Origin),
    /// A key is unknown, or its value is unusable.
    #[error("{origin}: {key}: {problem}")]
    Setting {
        /// The place where the key was set.
        origin: Origin,
        /// The key.
        key: String,
        /// The cause and the remedy.
        problem: String,
    },
}

impl SettingsError {
    /// Prints the error and ends the process: 0 after help and version, else [`WRONG`].
    pub fn exit(&self) -> ! {
        match self {
            #[cfg(feature = "programs")]
            SettingsError::CommandLine(error) => error.exit(),
            other => {
                eprintln!("error: {}", other.to_string().trim_end());
                std::process::exit(i32::from(WRONG))
            }
        }
    }
}
