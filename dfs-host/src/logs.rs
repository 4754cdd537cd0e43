//! Sets up logging to stderr: one line per event, as text or JSON.

use clap::ValueEnum;
use nix::{sys::stat::fstat, unistd};
use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, IsTerminal},
    os::{fd::AsFd, unix::fs::OpenOptionsExt},
    path::PathBuf,
    sync::OnceLock,
};
use tracing_subscriber::{
    EnvFilter,
    filter::{LevelFilter, ParseError},
    fmt,
    layer::SubscriberExt,
    util::SubscriberInitExt,
};

/// The path that stderr had at the start, if stderr is a regular file.
static LOG_FILE: OnceLock<PathBuf> = OnceLock::new();

/// The crates that a filter may name. A misspelled name would match nothing, silently.
const CRATES: &[&str] = &[
    "dfs",
    "dfs_client",
    "dfs_fuse",
    "dfs_host",
    "dfs_master",
    "dfs_meta",
    "dfs_minion",
    "dfs_proto",
    "fuser",
    "mio",
    "openraft",
    "tarpc",
    "tokio",
    "tokio_util",
];

/// The filter used if none is configured.
const DEFAULT_FILTER: &str = "info";

/// Library log levels, unless the filter overrides them. tarpc logs each call at INFO, each expired
/// deadline at ERROR on both sides, and each call on a broken connection at WARN. openraft logs each
/// unanswered vote at ERROR. Those failures reach our callers as errors and are logged there.
const LIBRARIES: &str = "tarpc=off,openraft=off";

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum LogFormat {
    /// Plain text; coloured on a terminal.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

/// Log settings that each program flattens into its own.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct LogSettings {
    /// Format of log lines
    #[arg(long, value_enum, default_value_t)]
    pub log_format: LogFormat,

    /// Log filter, as `level` and `module=level`
    #[arg(long, value_name = "FILTER", default_value = DEFAULT_FILTER, value_parser = parse_filter)]
    pub log: String,
}

impl LogSettings {
    /// Initializes a daemon's logging with these settings. A later panic is logged and aborts.
    pub fn init(&self) {
        init(self.log_format, &self.log);
        abort_on_panic();
    }
}

/// Makes a panic abort in every build. Unwinding would end only one task, and the program would
/// continue with a broken invariant.
pub fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::abort();
    }));
}

/// Checks and normalizes a filter. Modules that the filter omits keep the default level.
fn parse_filter(text: &str) -> Result<String, String> {
    let parts = text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty());
    let mut parts: Vec<String> = parts.map(directive).collect::<Result<_, _>>()?;
    if !parts.iter().any(|part| level(part).is_some()) {
        parts.insert(0, DEFAULT_FILTER.to_owned());
    }
    let filter = parts.join(",");
    chosen(&filter).map_err(|error| format!("{error}; write it like info,dfs_master=debug"))?;
    Ok(filter)
}

fn level(text: &str) -> Option<LevelFilter> {
    match text.trim().to_lowercase().as_str() {
        "" => None,
        "warning" => Some(LevelFilter::WARN),
        text => text.parse().ok(),
    }
}

fn directive(text: &str) -> Result<String, String> {
    if let Some(level) = level(text) {
        return Ok(level.to_string());
    }
    // tracing-subscriber checks filters on spans and fields.
    if text.contains(['[', ']']) {
        return Ok(text.to_owned());
    }
    let (module, wanted) = text.split_once('=').unwrap_or((text, "trace"));
    let module = module.trim().to_lowercase().replace('-', "_");
    let known = module
        .split("::")
        .next()
        .is_some_and(|name| CRATES.contains(&name));
    match level(wanted) {
        Some(level) if known => Ok(format!("{module}={level}")),
        Some(_) if text.contains('=') => Err(format!(
            "there is no module {module:?}; begin with one of {}",
            CRATES.join(", ")
        )),
        _ => Err(
            "write off, error, warn, info, debug or trace, or a list like info,dfs_master=debug"
                .into(),
        ),
    }
}

fn chosen(filter: &str) -> Result<EnvFilter, ParseError> {
    // Later directives override earlier ones.
    EnvFilter::try_new(format!("{LIBRARIES},{filter}"))
}

/// Initializes logging. An invalid filter is reported and replaced by the default. A second call
/// has no effect.
pub fn init(format: LogFormat, filter: &str) {
    let (chosen, error) = match chosen(filter) {
        Ok(chosen) => (chosen, None),
        Err(error) => (
            EnvFilter::new(format!("{LIBRARIES},{DEFAULT_FILTER}")),
            Some(error),
        ),
    };
    if let Some(path) = fs::read_link("/proc/self/fd/2")
        .ok()
        .filter(|path| path.is_file())
    {
        LOG_FILE.get_or_init(|| path);
    }
    // Reporting a failed write would panic once the terminal is closed or the disk is full.
    let stderr = fmt::layer()
        .with_writer(io::stderr)
        .log_internal_errors(false);
    let registry = tracing_subscriber::registry().with(chosen);
    let begun = match format {
        LogFormat::Json => registry.with(stderr.json().flatten_event(true)).try_init(),
        LogFormat::Human => {
            let human = stderr
                .with_target(false)
                .with_ansi(io::stderr().is_terminal());
            // The journal stamps each line itself.
            match is_journal() {
                true => registry.with(human.without_time()).try_init(),
                false => registry.with(human).try_init(),
            }
        }
    };
    if let (Ok(()), Some(error)) = (begun, error) {
        tracing::warn!(filter, %error, "cannot read the log filter; logging {DEFAULT_FILTER}");
    }
}

/// Whether stderr is the journal. A child with another stderr still inherits the variable.
fn is_journal() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| Some(stream) == identity(io::stderr()))
}

/// `DEVICE:INODE` of an open file.
fn identity(file: impl AsFd) -> Option<String> {
    fstat(file)
        .ok()
        .map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Opens the log file again under its original path. Returns false if stderr is not a file.
pub fn reopen() -> io::Result<bool> {
    let Some(path) = LOG_FILE.get() else {
        return Ok(false);
    };
    // A link or a pipe put in the file's place must neither redirect nor block the daemon.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(path)?;
    if identity(io::stdout()) == identity(io::stderr()) {
        unistd::dup2_stdout(&file)?;
    }
    unistd::dup2_stderr(&file)?;
    Ok(true)
}

/// Reports the error that ends the program, even if logging is off.
pub fn fatal(error: impl Display) {
    match tracing::enabled!(tracing::Level::ERROR) {
        true => tracing::error!("{error}"),
        false => eprintln!("error: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_in_any_thread_aborts_a_daemon() {
        use std::{env, os::unix::process::ExitStatusExt, process::Command, thread};
        const CHILD: &str = "DFS_TEST_PANICS";
        if env::var_os(CHILD).is_some() {
            crate::limits::no_core_dumps();
            LogSettings::default().init();
            return drop(thread::spawn(|| panic!("on purpose")).join());
        }
        let child = Command::new(env::current_exe().expect("the test's path"))
            .args(["a_panic_in_any_thread_aborts_a_daemon", "--nocapture"])
            .env(CHILD, "1")
            .output()
            .expect("the test can be run");
        assert_eq!(child.status.signal(), Some(libc::SIGABRT));
        assert!(String::from_utf8_lossy(&child.stderr).contains("on purpose"));
    }

    #[test]
    fn libraries_are_quiet_until_they_are_named() {
        let shown = |filter: &str| chosen(filter).expect("can be read").to_string();
        let usual = shown("info,dfs_master=debug");
        for part in ["info", "dfs_master=debug", "tarpc=off", "openraft=off"] {
            assert!(usual.split(',').any(|one| one == part), "{part} in {usual}");
        }
        let named = shown("info,tarpc=info");
        assert!(!named.contains("tarpc=off"), "{named}");
    }
}
