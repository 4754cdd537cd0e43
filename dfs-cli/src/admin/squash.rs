//! Gives a squashed root only the permissions of user 65534, as its mount would.
//!
//! The master does not learn the user of a request about the present, so it protects only root's files.

use super::{Admin, PAGE_TIMEOUT, this_user};
use crate::{
    failure::{Failure, machine},
    keyring::keyring,
    text::printable,
};
use dfs_client::{Dfs, Error, Settings};
use dfs_host::{clock::SystemClock, procfs};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    service::User,
};
use std::{slice, sync::Arc};

impl Admin {
    /// The settings of a session with the masters that this connection has reached.
    pub(crate) fn session_settings(&self, purpose: &str) -> Settings {
        let addresses = self.masters.addresses.iter();
        let others = addresses.filter(|one| **one != self.address);
        let all = [&self.address].into_iter().chain(others);
        Settings {
            master: all.map(ToString::to_string).collect(),
            host: procfs::host_name().unwrap_or_default(),
            purpose: purpose.to_owned(),
            ..Settings::default()
        }
    }

    /// Fails if the caller is a squashed root that may not read the file or list the directory at `path`.
    pub(crate) async fn check_readable(&self, path: &[u8], attr: &Attr) -> Result<(), Failure> {
        let wanted = match attr.kind {
            FileKind::Directory => User::READ | User::SEARCH,
            _ => User::READ,
        };
        self.check_squashed(path, wanted, slice::from_ref(attr))
            .await
    }

    /// Fails if the caller is a squashed root that may not search the directories of `path`, up to its first link.
    pub(super) async fn check_searchable(&self, path: &[u8]) -> Result<(), Failure> {
        if !self.may_be_squashed() {
            return Ok(());
        }
        let mut above = Vec::new();
        for name in (1..path.len()).filter(|at| path[at - 1] == b'/' && path[*at] != b'/') {
            match self.find_exact(&path[..name]).await {
                Ok(attr) if attr.kind == FileKind::Directory => above.push(attr),
                Ok(_) | Err(Failure::Refused { .. }) => break,
                Err(other) => return Err(other),
            }
        }
        self.check_squashed(path, User::SEARCH, &above).await
    }

    /// A relay makes these checks itself.
    fn may_be_squashed(&self) -> bool {
        self.relayed.is_none() && this_user().uid == 0 && !super::is_administrator()
    }

    async fn check_squashed(&self, path: &[u8], wanted: u16, all: &[Attr]) -> Result<(), Failure> {
        let mut user = this_user();
        user.squash();
        let may = |attr: &Attr, acl: &[u8]| user.may(wanted, (attr.uid, attr.gid, attr.mode), acl);
        if !self.may_be_squashed() || all.iter().all(|attr| !attr.acls.access && may(attr, &[])) {
            return Ok(());
        }
        // Only a session learns whether root is squashed, and can read an ACL.
        let (settings, clock) = (self.session_settings("dfs"), Arc::new(SystemClock));
        let may_all = async {
            let dfs = Box::pin(Dfs::connect_as(settings, clock, keyring().clone())).await?;
            let mut may_all = Ok(true);
            for attr in all.iter().filter(|_| dfs.squashes_root()) {
                let acl = dfs.acl(attr.inode, AclKind::Access).await;
                may_all = acl.map(|acl| may(attr, &acl.map(|acl| acl.bytes).unwrap_or_default()));
                if may_all != Ok(true) {
                    break;
                }
            }
            // The session has made no change.
            let _ = Box::pin(dfs.shutdown(PAGE_TIMEOUT)).await;
            may_all
        };
        let source = match may_all.await {
            Ok(true) => return Ok(()),
            Ok(false) => FsError::Denied("this identity squashes root".to_owned()),
            Err(Error::Refused(source)) => source,
            Err(error) => return Err(machine("check permissions")(error.into())),
        };
        let what = printable(path);
        Err(Failure::Refused { what, source })
    }
}
