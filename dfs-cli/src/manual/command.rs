//! Places the man pages and completion scripts below a `share` folder, in Debian's layout.

use super::{page::Page, programs};
use crate::{
    args::{self, Shell},
    complete,
    failure::{Failure, machine},
};
use std::{fs, path::Path};

const SCRIPTS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/dfs"),
    (Shell::Zsh, "zsh/vendor-completions/_dfs"),
    (Shell::Fish, "fish/vendor_completions.d/dfs.fish"),
];

/// Runs `dfs manual`.
pub(crate) fn run(args: &args::Manual) -> Result<(), Failure> {
    for (shell, path) in SCRIPTS {
        write(&args.dir.join(path), complete::script(shell).as_bytes())?;
    }
    programs::pages().iter().try_for_each(|page: &Page| {
        let text = page.render().map_err(machine("render a man page"))?;
        write(&args.dir.join(page.path()), &text)
    })
}

fn write(file: &Path, content: &[u8]) -> Result<(), Failure> {
    let created = file.parent().map_or(Ok(()), fs::create_dir_all);
    let written = created.and_then(|()| fs::write(file, content));
    written.map_err(machine(format!("write {}", file.display())))
}
