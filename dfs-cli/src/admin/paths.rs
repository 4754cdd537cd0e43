//! Turns the target of a symbolic link into a path from the file system's root. Pure.

use std::path::Path;

/// Strips the mount point from an absolute path, leaving a leading `/`.
pub(super) fn below<'a>(path: &'a [u8], point: &Path) -> Option<&'a [u8]> {
    use std::os::unix::ffi::OsStrExt;
    let rest = path.strip_prefix(point.as_os_str().as_bytes())?;
    match rest {
        [] => Some(b"/"),
        [b'/', ..] => Some(rest),
        _ => None,
    }
}

/// Removes `.`, `..` and empty components. Returns `None` if the path escapes its root.
pub(super) fn normal(path: &[u8]) -> Option<Vec<u8>> {
    let mut names: Vec<&[u8]> = Vec::new();
    for name in path.split(|b| *b == b'/') {
        match name {
            b"" | b"." => {}
            b".." => {
                names.pop()?;
            }
            name => names.push(name),
        }
    }
    Some([b"/", names.join(&b'/').as_slice()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized() {
        assert_eq!(normal(b"/a/./b/../c//d").as_deref(), Some(&b"/a/c/d"[..]));
        assert_eq!(normal(b"/").as_deref(), Some(&b"/"[..]));
        assert_eq!(normal(b"/a/../.."), None);
    }

    #[test]
    fn links_into_the_mount_stay_in_it() {
        let point = Path::new("/mnt/dfs");
        assert_eq!(below(b"/mnt/dfs/a", point), Some(&b"/a"[..]));
        assert_eq!(below(b"/mnt/dfs", point), Some(&b"/"[..]));
        assert_eq!(below(b"/mnt/dfsx", point), None);
    }
}
