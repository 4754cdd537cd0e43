//! Fuzz entry point for the mount's settings file, used by tests and cargo-fuzz.

use crate::settings::Settings;
use dfs_host::settings::try_load_text;
use std::path::Path;

/// Acceptance, or the reason for rejection.
pub type Verdict = Result<(), String>;

/// A parser under test.
pub type Parser = fn(&[u8]) -> Verdict;

/// All parsers of this crate, by fuzz target name.
pub const PARSERS: &[(&str, Parser)] = &[("mount_settings", settings)];

/// Parses mount settings from TOML.
pub fn settings(bytes: &[u8]) -> Verdict {
    let text = std::str::from_utf8(bytes).map_err(|error| error.to_string())?;
    let line = ["dfs-fuse", "/mnt"].map(Into::into);
    let loaded = try_load_text::<Settings>(line, Path::new("its.toml"), text);
    loaded.map(drop).map_err(|error| {
        let said = error.to_string();
        assert!(said.contains("its.toml"), "the file is not named: {said}");
        said
    })
}
