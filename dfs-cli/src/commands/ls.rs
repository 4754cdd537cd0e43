//! `dfs ls`: lists a directory directly from the master.

use crate::{
    args,
    shared::{
        admin::{Admin, ask},
        attr::{as_json, kind_word, mode},
        failure::{Failure, machine},
        snapshots::local,
        text::{print, printable, verbatim},
    },
};
use dfs_proto::{
    attr::{Attr, FileKind},
    view::{ENTRIES_PER_ANSWER_MAX, Entry},
};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::io::Write;

/// Runs `dfs ls`.
pub(crate) async fn run(args: &args::Ls, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place, attr) = Admin::of_file(&args.master, &args.path).await?;
    if attr.kind != FileKind::Directory {
        let target = target(&admin, Some(&attr)).await?;
        let name = printable(&place.path);
        return match args.json {
            true => print(
                out,
                json!([named(as_json(&attr), &place.path, target.as_deref())]),
            ),
            false => print(out, line(Some(&attr), &name, target.as_deref())),
        };
    }
    admin.check_readable(&place.path, &attr).await?;
    let (bar, shown) = (spinner(), printable(&place.path));
    let mut separator = args.json.then_some("[");
    let mut buffered: Vec<Entry> = Vec::new();
    let (mut after, mut complete) = (0, false);
    while !complete {
        let most = ENTRIES_PER_ANSWER_MAX;
        let page = ask!(admin, &shown, list(attr.inode, after, most)).await?;
        complete = page.complete || page.entries.is_empty();
        after = page.entries.last().map_or(after, |entry| entry.cookie);
        bar.inc(page.entries.len() as u64);
        match args.unsorted {
            true => show(&admin, page.entries, &mut separator, out).await?,
            false => buffered.extend(page.entries),
        }
    }
    bar.finish_and_clear();
    buffered.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    show(&admin, buffered, &mut separator, out).await?;
    match separator {
        None => Ok(()),
        Some("[") => print(out, "[]"),
        Some(_) => print(out, "\n]"),
    }
}

/// Prints entries as text or, with a separator, as further elements of a JSON array.
async fn show(
    admin: &Admin,
    entries: Vec<Entry>,
    separator: &mut Option<&str>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    for entry in entries {
        let target = target(admin, entry.attr.as_ref()).await?;
        let name = entry.name.to_string();
        let Some(separator) = separator else {
            print(out, line(entry.attr.as_ref(), &name, target.as_deref()))?;
            continue;
        };
        let bare = || json!({ "inode": entry.inode.to_string(), "kind": kind_word(entry.kind) });
        let object = named(
            entry.attr.as_ref().map_or_else(bare, as_json),
            entry.name.as_bytes(),
            target.as_deref(),
        );
        write!(out, "{separator}\n  {object}").map_err(machine("print"))?;
        *separator = ",";
    }
    Ok(())
}

fn named(mut object: Value, name: &[u8], target: Option<&[u8]>) -> Value {
    object["name"] = verbatim(name).into();
    object["target"] = target.map(verbatim).into();
    object
}

/// Returns a symbolic link's target, or `None` if the link was removed meanwhile.
async fn target(admin: &Admin, attr: Option<&Attr>) -> Result<Option<Vec<u8>>, Failure> {
    match attr {
        Some(attr) if attr.kind == FileKind::Symlink => {
            match ask!(admin, "the link", target(attr.inode)).await {
                Ok(target) => Ok(Some(target.into())),
                Err(Failure::Refused { .. }) => Ok(None),
                Err(other) => Err(other),
            }
        }
        _ => Ok(None),
    }
}

/// Counts entries on a terminal while they arrive; invisible elsewhere.
fn spinner() -> ProgressBar {
    let style = ProgressStyle::with_template("{spinner} {human_pos} entries, {elapsed}")
        .expect("a valid template");
    ProgressBar::new_spinner().with_style(style)
}

/// One line, in the manner of `ls -l`.
fn line(attr: Option<&Attr>, name: &str, target: Option<&[u8]>) -> String {
    let arrow = target.map(|target| format!(" -> {}", printable(target)));
    let arrow = arrow.unwrap_or_default();
    match attr {
        Some(attr) => format!(
            "{} {:>3} {:>5} {:>5} {:>12} {} {name}{arrow}",
            mode(attr),
            attr.links,
            attr.uid,
            attr.gid,
            attr.size,
            local(attr.mtime),
        ),
        None => format!("{name}{arrow}"),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use dfs_proto::{id::InodeId, time::Timestamp};

    /// A file of 5,000 bytes.
    pub(crate) fn file() -> Attr {
        let time = Timestamp {
            seconds: 1_709_210_096,
            nanos: 0,
        };
        Attr {
            inode: InodeId(7),
            kind: FileKind::File,
            mode: 0o644,
            uid: 1000,
            gid: 100,
            links: 1,
            size: 5000,
            stored: 4096,
            rdev: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            xattrs: 0,
            acls: dfs_proto::attr::Acls::default(),
            data_version: 3,
            truncations: 0,
            policy: None,
        }
    }

    #[test]
    fn lines_look_like_those_of_ls() {
        assert_eq!(
            line(Some(&file()), "notes", None),
            format!(
                "-rw-r--r--   1  1000   100         5000 {} notes",
                local(file().mtime)
            )
        );
        assert_eq!(line(None, "a", Some(b"b")), "a -> b");
    }

    #[test]
    fn modes_show_the_special_bits() {
        for (kind, bits, shown) in [
            (FileKind::Directory, 0o1777, "drwxrwxrwt"),
            (FileKind::File, 0o4755, "-rwsr-xr-x"),
            (FileKind::File, 0o6644, "-rwSr-Sr--"),
            (FileKind::Symlink, 0o777, "lrwxrwxrwx"),
        ] {
            let attr = Attr {
                kind,
                mode: bits,
                ..file()
            };
            assert_eq!(mode(&attr), shown);
        }
    }
}
