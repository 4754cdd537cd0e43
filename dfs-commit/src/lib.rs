//! A macro that names the commit of a build.
//!
//! A build script would rebuild its whole package, and all dependent packages, after every commit.
//! A macro rebuilds only the target that expands it.

use proc_macro::TokenStream;
use std::{env, path::Path, process::Command};

/// `git archive` replaces this placeholder with the commit (see .gitattributes).
const ARCHIVED: &str = "$Format:%H$";

/// Hexadecimal digits shown of a commit.
const DIGITS: usize = 10;

/// Expands to a `&'static str` such as `0.1.0 (55e4912abc)`. Use it only in a `main.rs`.
///
/// The commit comes from the variable `DFS_COMMIT`, else from the source archive, else from git.
#[proc_macro]
pub fn describe(_: TokenStream) -> TokenStream {
    let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default();
    let root = Path::new(&package).join("..");
    let short = |hash: &str| hash.chars().take(DIGITS).collect::<String>();
    let named = env::var("DFS_COMMIT").ok().filter(|name| !name.is_empty());
    let follows_git = named.is_none();
    let commit = named
        .or_else(|| (!ARCHIVED.starts_with('$')).then(|| short(ARCHIVED)))
        .or_else(|| git(&root, &["rev-parse", "HEAD"]).map(|hash| short(&hash)))
        .unwrap_or_else(|| "unknown commit".to_owned());
    let version = format!("{} ({commit})", env!("CARGO_PKG_VERSION"));

    // The unused constants make cargo compile the caller again when the commit changes.
    let mut inputs = r#"const _: Option<&str> = option_env!("DFS_COMMIT");"#.to_owned();
    let branch = git(&root, &["symbolic-ref", "HEAD"]);
    let names = ["HEAD", "logs/HEAD", "reftable/tables.list"];
    for name in names.into_iter().chain(branch.as_deref()) {
        let file = git(&root, &["rev-parse", "--git-path", name]).map(|path| root.join(path));
        if let Some(file) = file.filter(|file| follows_git && file.is_file()) {
            inputs += &format!("const _: &[u8] = include_bytes!({file:?});");
        }
    }
    let block = format!("{{ {inputs} {version:?} }}");
    block.parse().expect("the block is valid Rust")
}

/// The output of a git command. A repository that merely encloses `root` is ignored.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    if !root.join(".git").exists() {
        return None;
    }
    let output = Command::new("git")
        .current_dir(root)
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
