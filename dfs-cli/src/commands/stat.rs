//! `dfs stat`: prints an inode's attributes as the master stores them.

use crate::{
    args,
    shared::{
        admin::{Admin, ask},
        attr::{as_json, mode},
        failure::{Failure, machine},
        snapshots::local_exact,
        text::{count, print, printable, thousands, verbatim},
    },
};
use dfs_host::settings::show_bytes;
use dfs_proto::attr::{Attr, FileKind};
use std::io::Write;

/// Runs `dfs stat`.
pub(crate) async fn run(args: &args::Shown, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, place) = Admin::of_path(&args.named.master, &args.named.path).await?;
    let attr = admin.find_present(&place, false).await?;
    let (mut target, mut is_inline) = (None, None);
    match attr.kind {
        FileKind::Symlink => target = Some(ask!(admin, "the link", target(attr.inode)).await?),
        FileKind::File => {
            is_inline = Some(
                ask!(admin, "the layout", layout(attr.inode, 0))
                    .await?
                    .is_none(),
            )
        }
        _ => {}
    }
    if args.json {
        let mut object = as_json(&attr);
        object["path"] = verbatim(&place.path).into();
        object["target"] = target.as_deref().map(verbatim).into();
        object["inline"] = is_inline.into();
        return print(out, object);
    }
    let more = match (target, is_inline) {
        (Some(target), _) => format!("leads to  {}", printable(&target)),
        (_, Some(true)) => "bytes     inline, in the log and tables of the master".to_owned(),
        (_, Some(false)) => "bytes     in blocks; `dfs locate` says where".to_owned(),
        (None, None) => String::new(),
    };
    let page = render(&printable(&place.path), &attr, &more);
    writeln!(out, "{}", page.trim_end()).map_err(machine("print"))
}

fn render(path: &str, attr: &Attr, more: &str) -> String {
    let size = match attr.kind {
        FileKind::Directory if attr.size == 1 => "1 entry".to_owned(),
        FileKind::Directory => format!("{} entries", thousands(attr.size)),
        FileKind::CharDevice | FileKind::BlockDevice => format!("device {}", attr.rdev),
        _ => format!(
            "{} bytes ({}), {} stored in one copy",
            thousands(attr.size),
            show_bytes(attr.size),
            show_bytes(attr.stored)
        ),
    };
    format!(
        "path      {path}\n\
         inode     {}\n\
         mode      {} ({:04o}), user {}, group {}\n\
         names     {}\n\
         size      {size}\n\
         made      {}\n\
         modified  {}\n\
         changed   {}\n\
         accessed  {}\n\
         content   version {}, {}\n\
         xattrs    {}\n\
         {more}",
        attr.inode,
        mode(attr),
        attr.mode,
        attr.uid,
        attr.gid,
        attr.links,
        local_exact(attr.btime),
        local_exact(attr.mtime),
        local_exact(attr.ctime),
        local_exact(attr.atime),
        attr.data_version,
        count(attr.truncations.into(), "truncation"),
        attr.xattrs,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::ls::tests::file;

    #[test]
    fn a_file_is_described() {
        let page = render("/notes", &file(), "bytes     inline");
        for part in [
            "path      /notes\ninode     7\nmode      -rw-r--r-- (0644), user 1000, group 100\n",
            "size      5,000 bytes (4.88 KiB), 4.00 KiB stored in one copy",
            &format!("modified  {}\n", local_exact(file().mtime)),
            "content   version 3, 0 truncations",
            "bytes     inline",
        ] {
            assert!(page.contains(part), "{part:?} in\n{page}");
        }
    }

    #[test]
    fn a_directory_has_entries() {
        let attr = |size| Attr {
            kind: FileKind::Directory,
            size,
            ..file()
        };
        assert!(render("/", &attr(1), "").contains("size      1 entry\n"));
        assert!(render("/", &attr(571), "").contains("size      571 entries\n"));
    }
}
