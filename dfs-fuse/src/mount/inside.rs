//! Finds out whether a path leads into the mount point. A lookup there could wait for this process.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

/// The kernel follows no more symbolic links.
const LINKS_MAX: u32 = 40;

/// Whether `path` passes through `point`, which has no symbolic link itself.
pub(super) fn leads_into(path: &Path, point: &Path) -> bool {
    let mut at = std::env::current_dir().unwrap_or_default();
    walk(&mut at, path, point, &mut { LINKS_MAX })
}

fn walk(at: &mut PathBuf, path: &Path, point: &Path, links: &mut u32) -> bool {
    path.components().any(|part| {
        match part {
            Component::ParentDir => _ = at.pop(),
            part => at.push(part),
        }
        at.starts_with(point)
            || *links > 0
                && fs::read_link(&at).is_ok_and(|target| {
                    *links -= 1;
                    at.pop();
                    walk(at, &target, point, links)
                })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbolic_links_are_followed_up_to_the_mount_point() {
        let folder = tempfile::tempdir().expect("a folder");
        let top = folder.path().canonicalize().expect("exists");
        for (name, target) in [
            ("in", "mount/in"),
            ("twice", "in"),
            ("out", "other"),
            ("loop", "loop"),
        ] {
            std::os::unix::fs::symlink(target, top.join(name)).expect("is created");
        }
        let is_inside = |path| leads_into(&top.join(path), &top.join("mount"));
        assert!(
            ["mount", "in", "twice/new", "out/../mount"]
                .into_iter()
                .all(is_inside)
        );
        assert!(!["mount2", "out/new", "loop"].into_iter().any(is_inside));
    }
}
