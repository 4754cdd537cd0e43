//! Fetches the differences of a tree from the master, page by page and across failovers.

use crate::{
    admin::{Admin, PAGE_TIMEOUT, ask_patiently, retry::Retry, this_user},
    args,
    failure::Failure,
    place::{self, Place},
};
use dfs_proto::{
    name::Name,
    service::{Asker, DiffPage, DiffRequest, DiffSide},
};
use std::{
    hash::{BuildHasher, RandomState},
    os::unix::ffi::OsStrExt,
    path::Path,
};

/// A comparison on the master.
pub(super) struct Differences {
    place: Place,
    admin: Option<Admin>,
    asker: Asker,
    request: DiffRequest,
}

/// `None` if the leader or the relay runs an earlier release.
async fn connect(place: &Place) -> Result<Option<Admin>, Failure> {
    let admin = Admin::of_place(place, PAGE_TIMEOUT).await?;
    Ok(admin.has_diff().await?.then_some(admin))
}

impl Differences {
    /// Prepares the comparison of a path below the mount on `point`. `None` if this process reaches
    /// no master that compares.
    pub(super) async fn of(point: &Path, path: &Path, sides: [DiffSide; 2]) -> Option<Differences> {
        let master = args::Master {
            master: Vec::new(),
            timeout: PAGE_TIMEOUT,
        };
        let place = place::place(&master, point)
            .ok()
            .filter(|place| place.mounted.is_some())?;
        let above = place
            .path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        let names = above.chain(
            path.strip_prefix(point)
                .ok()?
                .iter()
                .map(OsStrExt::as_bytes),
        );
        let (path, user) = (
            names.map(Name::new).collect::<Result<_, _>>().ok()?,
            this_user(),
        );
        let token = RandomState::new().hash_one(std::process::id());
        Some(Differences {
            admin: Some(connect(&place).await.ok()??),
            place,
            asker: Asker {
                is_privileged: user.uid == 0,
                user,
                path,
                ..Asker::privileged()
            },
            request: DiffRequest {
                token,
                sides,
                after: None,
            },
        })
    }

    /// The next page; `None` if a master of an earlier release has become the leader.
    pub(super) async fn next(&mut self, shown: &str) -> Result<Option<DiffPage>, Failure> {
        let attempt = async |is_repeat| {
            self.admin.take_if(|_| is_repeat);
            self.attempt(shown).await
        };
        Retry::OUTAGE.run(attempt).await
    }

    async fn attempt(&mut self, shown: &str) -> Result<Option<DiffPage>, Failure> {
        if self.admin.is_none() {
            self.admin = connect(&self.place).await?;
        }
        let Some(admin) = &self.admin else {
            return Ok(None);
        };
        let (asker, request) = (self.asker.clone(), self.request.clone());
        let page = ask_patiently!(admin, shown, diff(asker, request)).await?;
        self.request.pass(&page);
        Ok(Some(page))
    }
}
