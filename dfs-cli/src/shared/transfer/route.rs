//! Decides for each operand in a cluster whether a session or a mount leads there, and opens and ends the
//! sessions.

use super::{
    entry::{Operand, Route},
    session::Session,
};
use crate::{
    args,
    shared::{
        admin::Admin,
        failure::Failure,
        keyring, mounts,
        place::{self, Place},
        text::shell_word,
    },
};
use dfs_trust::Role;
use std::{
    path::{Component, Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// A place in each mount or cluster of the operands, with its session. Without one, the mount serves.
#[derive(Default)]
pub(super) struct Routes(Vec<(Place, Option<Arc<Session>>)>);

impl Routes {
    pub(super) fn sessions(self) -> Vec<Arc<Session>> {
        Vec::from_iter(self.0.into_iter().filter_map(|(_, session)| session))
    }

    pub(super) async fn of(
        &mut self,
        command: &str,
        master: &args::Master,
        paths: &[PathBuf],
    ) -> Result<Vec<Operand>, Failure> {
        let places = paths
            .iter()
            .map(|path| place::place(master, path).map_err(with_address));
        let (places, all) = (
            places.collect::<Result<Vec<_>, _>>()?,
            mounts::all().unwrap_or_default(),
        );
        let mut operands = Vec::new();
        for (typed, place) in paths.iter().cloned().zip(places) {
            let is_same = |known: &Place| {
                (&known.masters, &known.mounted) == (&place.masters, &place.mounted)
            };
            let at = self
                .0
                .iter()
                .position(|(known, _)| is_same(known))
                .unwrap_or(self.0.len());
            if at == self.0.len() {
                self.0.push((
                    place.clone(),
                    connect(command, &place, master.timeout).await?,
                ));
            }
            let mount = place
                .mounted
                .as_ref()
                .and_then(|point| mounts::mount_of(point, &all));
            let route = match &self.0[at].1 {
                Some(session)
                    if !mount.is_some_and(|mount| needs_kernel(mount, &typed, &place)) =>
                {
                    Route::Session(session.clone(), place)
                }
                _ => Route::Mount,
            };
            let is_entrance = mount.is_some() && mount != mount_of_parent(&typed, &all);
            operands.push(Operand {
                typed,
                route,
                is_entrance,
            });
        }
        Ok(operands)
    }
}

fn mount_of_parent<'a>(path: &Path, all: &'a [mounts::Mount]) -> Option<&'a mounts::Mount> {
    let path = std::path::absolute(path).ok()?;
    Some(mounts::enter(path.parent()?, all, |at| at.read_link().ok())?.0)
}

/// Completes the remedy for a path that may mean this machine or its cluster.
fn with_address(failure: Failure) -> Failure {
    match (&failure, place::of_this_machine()) {
        (Failure::NotMounted(_), Ok(masters)) => Failure::Declined(format!(
            "{failure}; ADDR is {} here",
            shell_word(masters.listed())
        )),
        _ => failure,
    }
}

/// Whether a session could see another file than the mount shows: one of the present instead of the past,
/// or another parent after a symbolic link.
fn needs_kernel(mount: &mounts::Mount, typed: &Path, place: &Place) -> bool {
    let is_up = |part: &Component<'_>| *part == Component::ParentDir;
    mount.is_read_only
        || mount.options.split(',').any(|option| option == "ro")
        || mount.top() != Path::new("/")
        || typed
            .components()
            .skip_while(is_up)
            .any(|part| is_up(&part))
        || place.snapdir().is_some()
}

/// Opens a session, unless the place is in a mount whose key or root this user lacks.
async fn connect(
    command: &str,
    place: &Place,
    timeout: Duration,
) -> Result<Option<Arc<Session>>, Failure> {
    let principal = keyring::select_client(&place.masters.addresses).principal();
    let admin = Admin::of_place(place, timeout).await?;
    let is_other_role = principal.is_some_and(|one| one.role != Role::Client);
    match (&admin.relayed, &place.mounted) {
        (relayed, Some(_)) if relayed.is_some() || is_other_role => Ok(None),
        (Some(_), None) => Err(Failure::Untrusted(
            "this user has no identity: name the path below a mount, or a client's identity with --identity".to_owned(),
        )),
        _ => Ok(Some(Arc::new(Session::open(&admin, command, timeout).await?))),
    }
}
