//! Asks a mount about the ownership of volumes. Each call blocks while the cluster is away.
//!
//! `mount` is any path in that mount. `None` means that the mount or a master runs the previous release.

use crate::report::printable;
use dfs_proto::{
    id::InodeId,
    volume::{Force, Standing, TENURES_MAX, Tenure, VOLUME_XATTR, VolumeCall},
};
use rustix::{fs::getxattr, io::Errno};
use std::{io, path::Path};

/// The largest value of an extended attribute.
const VALUE_BYTES_MAX: usize = 64 << 10;

fn call(mount: &Path, call: VolumeCall) -> io::Result<Option<Vec<Tenure>>> {
    let name = format!("{VOLUME_XATTR}{}", serde_json::to_string(&call)?);
    let mut value = vec![0; VALUE_BYTES_MAX];
    let length = match getxattr(mount, name, &mut value[..]) {
        Err(Errno::NODATA) => return Ok(None),
        length => length?,
    };
    let answer: Result<_, String> =
        postcard::from_bytes(&value[..length]).map_err(io::Error::other)?;
    answer.map(Some).map_err(io::Error::other)
}

/// Makes a call about one volume.
pub fn ask(mount: &Path, about: VolumeCall) -> io::Result<Option<Tenure>> {
    Ok(call(mount, about)?.and_then(|mut all| all.pop()))
}

/// The volumes that the mount owns or has lost.
pub fn held(mount: &Path) -> io::Result<Option<Vec<Tenure>>> {
    let mut all = Vec::<Tenure>::new();
    loop {
        let after = all.last().map_or(InodeId(0), |last| last.volume);
        let Some(page) = call(mount, VolumeCall::List(after))? else {
            return Ok(None);
        };
        let is_last = page.len() < TENURES_MAX;
        all.extend(page);
        if is_last {
            return Ok(Some(all));
        }
    }
}

/// Claims a volume. Returns the reason why no container of this machine may get it.
pub fn claim(mount: &Path, volume: InodeId, force: Force) -> io::Result<Option<String>> {
    Ok(ask(mount, VolumeCall::Claim(volume, force))?
        .as_ref()
        .and_then(refusal))
}

/// Says why a mount with this tenure may not use the volume.
pub fn refusal(tenure: &Tenure) -> Option<String> {
    let other = (tenure.moved_to.as_ref()).map_or(
        "another mount with this machine's name".to_owned(),
        |host| printable(host.as_bytes()),
    );
    match tenure.standing {
        Standing::Foreign => Some(format!("the volume belongs to {other}")),
        Standing::Lost => Some(format!(
            "the volume has moved to {other}, and its containers on this machine must stop first"
        )),
        Standing::Plain | Standing::Shared | Standing::Free | Standing::Owned => None,
    }
}
