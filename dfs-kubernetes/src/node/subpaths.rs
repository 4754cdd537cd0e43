//! Keeps the kubelet's `subPath` binds usable when another node replaces their files (K11).

use super::mounts::Mounts;
use dfs_proto::mount::PIN_XATTR;
use nix::mount::{MntFlags, umount2};
use std::{fs, io::ErrorKind, path::Path, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};

const INTERVAL: Duration = Duration::from_secs(1);

/// Pins the file of a new bind. Returns whether the bind needs no further pin.
fn visit(point: &Path, is_new: bool) -> bool {
    match fs::symlink_metadata(point) {
        Ok(found) if is_new && found.is_file() => {
            rustix::fs::lgetxattr(point, PIN_XATTR, &mut [0_u8; 1]).is_ok()
        }
        Ok(_) => true,
        Err(why) if why.kind() == ErrorKind::StaleNetworkFileHandle => {
            // The kubelet can neither replace nor remove a bind that it cannot stat.
            let _ = umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
            false
        }
        Err(_) => !is_new,
    }
}

/// Never returns.
pub(super) async fn tend(mounts: &Mounts) {
    let mut visited = Vec::new();
    loop {
        let (mut binds, _) = mounts.binds().unwrap_or_default();
        // The point is POD/volume-subpaths/VOLUME/CONTAINER/NUMBER.
        binds.retain(|one| {
            one.point
                .ancestors()
                .nth(3)
                .is_some_and(|at| at.ends_with("volume-subpaths"))
        });
        let visiting = spawn_blocking(move || {
            binds.retain(|one| visit(&one.point, !visited.contains(one)));
            binds
        });
        visited = visiting.await.unwrap_or_default();
        sleep(INTERVAL).await;
    }
}
