//! Fetches the differences of a tree from the master, page by page and across failovers.

use crate::{
    admin::{Admin, PAGE_TIMEOUT, ask_patiently, retry::Retry, this_user},
    args,
    failure::Failure,
    place::Place,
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
    admin: Admin,
    asker: Asker,
    request: DiffRequest,
}

impl Differences {
    /// Prepares the comparison of a path below the mount on `point`.
    pub(super) async fn of(
        point: &Path,
        path: &Path,
        sides: [DiffSide; 2],
    ) -> Result<Differences, Failure> {
        let master = args::Master {
            master: Vec::new(),
            timeout: PAGE_TIMEOUT,
        };
        let (admin, place) = Admin::of_path(&master, point).await?;
        let above = place
            .path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        let below = path
            .iter()
            .skip(point.iter().count())
            .map(OsStrExt::as_bytes);
        let path = above.chain(below).map(Name::new).collect::<Result<_, _>>();
        let (path, user) = (
            path.map_err(|why| Failure::Declined(why.to_string()))?,
            this_user(),
        );
        let token = RandomState::new().hash_one(std::process::id());
        Ok(Differences {
            admin,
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

    /// The next page.
    pub(super) async fn next(&mut self, shown: &str) -> Result<DiffPage, Failure> {
        let attempt = async |is_repeat| {
            if is_repeat {
                self.admin = Admin::of_place(&self.place, PAGE_TIMEOUT).await?;
            }
            let (asker, request) = (self.asker.clone(), self.request.clone());
            ask_patiently!(self.admin, shown, diff(asker, request)).await
        };
        let page = Retry::OUTAGE.run(attempt).await?;
        self.request.pass(&page);
        Ok(page)
    }
}
