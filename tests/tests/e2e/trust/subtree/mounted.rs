//! Limited identities and users without a key, on real mounts.

use super::site::{Site, below};
use crate::trust::world::{Member, soon};
use dfs_proto::service::{Rights, TrustClient};
use dfs_tests::{mount::Mount, process::binary, shell, wait};
use dfs_trust::Role;
use std::{fs, os::unix::fs::PermissionsExt, time::Duration};
use tempfile::TempDir;

/// A folder that every user may enter.
fn public_folder() -> TempDir {
    let folder = TempDir::new().unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

fn mount(site: &Site, member: &Member, folder: &TempDir, name: &str) -> Mount {
    let options = ["--identity", member.folder.to_str().unwrap()];
    let point = folder.path().join(name);
    Mount::new(
        name,
        &point,
        &site.world.address,
        &options,
        point.with_extension("log"),
    )
}

/// Runs a script in `folder`. `fails TEXT COMMAND` and `says TEXT COMMAND` check a command.
fn run(folder: &TempDir, script: &str) {
    shell::ok(&format!(
        r#"cd {}; umask 022; export LC_ALL=C; set -x
        fails() {{ if out=$(set +x; "${{@:2}}" 2>&1); then false; else [[ $out == *"$1"* ]]; fi; }}
        says() {{ out=$("${{@:2}}"); [[ $out == *"$1"* ]]; }}
        {script}"#,
        folder.path().display()
    ));
}

mod as_root {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_mount_learns_its_rights_and_follows_their_changes() {
        let (site, folder) = (Site::start().await, public_folder());
        let _all = mount(
            &site,
            &site.world.member(Role::Client).await,
            &folder,
            "all",
        );
        run(
            &folder,
            "cd all/home; seq 50000 > ann/public; echo key > ann/secret; echo bob > bob/letter
            chmod 600 ann/secret; chmod 1777 ann; mkdir -m 700 ann/closed",
        );
        let member = site
            .world
            .limited(Rights {
                read_only: true,
                ..below(site.ann)
            })
            .await;
        let limited = mount(&site, &member, &folder, "own");
        run(
            &folder,
            r#"[ "$(echo own/*)" = "own/closed own/public own/secret" ]
            seq 50000 | cmp - own/public; flock own/public true; sync own/public
            fails Read-only touch own/new; fails Read-only rm own/public
            fails Read-only sh -c ': >> own/public'
            fails 'No such' cat own/late; echo late > all/home/ann/late; says late cat own/late"#,
        );
        let trust: TrustClient = site.world.local().await;
        let set = async |rights| {
            trust
                .set_rights(soon(), member.id, rights)
                .await
                .unwrap()
                .unwrap()
        };
        let patience = Duration::from_secs(20);
        set(Rights {
            squash: true,
            ..below(site.ann)
        })
        .await;
        wait::until(patience, "a writable mount", || {
            fs::write(limited.path().join("new"), "").is_ok()
        });
        run(
            &folder,
            "seq 50000 > own/new; cmp all/home/ann/{new,public}; cmp own/{new,public}
            says 65534:65534 stat -c %u:%g own/new
            fails 'not permitted' chown 5:5 own/new; chown 0:0 own/new; says 65534:65534 stat -c %u:%g all/home/ann/new
            fails denied cat own/secret; fails denied ls own/closed
            fails denied sh -c ': >> own/public'
            fails 'not permitted' chmod 666 own/public; fails 'not permitted' rm own/public
            fails 'not permitted' mknod own/disk b 8 0
            mkdir own/d; cp own/new own/d/copy; mv own/new own/d; ln own/d/new own/l; rm -r own/d",
        );
        set(below(site.bob)).await;
        wait::until(patience, "another root", || {
            !limited.path().join("public").exists()
        });
        run(
            &folder,
            r#"[ "$(ls own)" = letter ]; says bob cat own/letter"#,
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_user_without_a_key_asks_the_mount_about_files_that_it_may_open() {
        let (site, folder) = (Site::start().await, public_folder());
        let member = site.world.limited(below(site.ann)).await;
        let _mounts = ["mnt/dfs", "hidden/own"].map(|name| mount(&site, &member, &folder, name));
        fs::copy(binary("dfs"), folder.path().join("dfs")).unwrap();
        run(
            &folder,
            r#"top=$PWD; chmod 700 hidden; chmod 755 mnt; ln -s mnt/dfs own; cd own
            dfs() { DFS_ROOT=$top setpriv --reuid 1000 --regid 1000 --groups 77 "$top/dfs" "$@"; }
            mkdir -m 700 closed; seq 9000 | tee public secret team closed/inner > /dev/null
            chmod 640 secret team; chgrp 77 team; ln -s public link; ln -s closed/inner detour
            says minion dfs status; says 'link -> public' dfs ls .; says INODES dfs quota show .
            fails './closed: this user may not read' dfs du; fails '"files": 5' dfs du --json; fails 'may not read' dfs du closed
            for command in stat locate why; do
                dfs $command public; dfs $command team
                for path in secret closed/inner closed/missing; do fails denied dfs $command $path; done
            done
            status=$(cd /; dfs status); [[ $status != *unreachable* && $status != *refused* ]]
            fails denied dfs ls closed; fails denied dfs locate detour
            fails identity dfs mounts --all
            exec 3> >(:); wait $!; code=0; (set +x; dfs du 2>&3) || code=$?; [ $code = 1 ]
            fails identity dfs quota set . --inodes 5; fails identity dfs ls "$top/hidden/own""#,
        );
        // An administrator's root differs from the mount's, so `/home` must not be the real one.
        let admin = site.world.member(Role::Admin).await;
        let dfs = format!("./dfs --identity {}", admin.folder.display());
        run(
            &folder,
            &format!(
                "mkdir -p own/home/mine; says mine {dfs} ls own/home
            fails 'whole path' {dfs} quota set own/home --inodes 5"
            ),
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_user_without_a_key_undoes_only_its_own_removals() {
        let (site, folder) = (Site::start().await, public_folder());
        let member = site.world.member(Role::Client).await;
        let _mount = mount(&site, &member, &folder, "mnt/dfs");
        fs::copy(binary("dfs"), folder.path().join("dfs")).unwrap();
        let admin = site.world.member(Role::Admin).await;
        let script = r#"chmod 755 mnt; cd mnt/dfs
            dfs() { DFS_ROOT=$top setpriv --reuid 1000 --regid 1000 --clear-groups "$top/dfs" "$@"; }
            mkdir -p own/work own/roots closed; mkdir -m 1777 shared
            touch own/work/text own/roots/file closed/file shared/{mine,other}; seq 9000 > own/tool
            chown 1000 own own/work own/work/text shared/mine; chmod 4755 own/tool
            "$top/dfs" --identity "$admin" snapshot create
            rm -r own/work own/tool own/roots/file closed/file shared/*
            says work/ dfs history own; fails own/roots/file dfs undo own
            says 1000 stat -c %u own/work/text; [ "$(stat -c %a own/tool)" = 755 ]; [ ! -e own/roots/file ]
            fails 'permission to write' dfs undo closed/file; fails 'permission to write' dfs undo closed
            fails 'another user' dfs undo shared/other; fails shared/other dfs undo shared; [ "$(ls shared)" = mine ]
            says 'the past of 1 file' dfs forget shared/mine; fails identity dfs snapshot keep none
            says 'mine, by user 1000' "$top/dfs" --identity "$admin" audit"#;
        let admin = admin.folder.display();
        run(&folder, &format!("top=$PWD; admin={admin}; {script}"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_limited_client_reaches_the_past_within_its_rights() {
        let (site, folder) = (Site::start().await, public_folder());
        let _all = mount(
            &site,
            &site.world.member(Role::Client).await,
            &folder,
            "all",
        );
        let squashed = site
            .world
            .limited(Rights {
                squash: true,
                ..below(site.ann)
            })
            .await;
        let reader = site
            .world
            .limited(Rights {
                read_only: true,
                ..below(site.ann)
            })
            .await;
        let _mounts = [
            mount(&site, &squashed, &folder, "own"),
            mount(&site, &reader, &folder, "ro"),
        ];
        fs::copy(binary("dfs"), folder.path().join("dfs")).unwrap();
        let admin = site.world.member(Role::Admin).await;
        let script = r#"dfs() { DFS_ROOT=$top setpriv --reuid 1000 --regid 1000 --clear-groups "$top/dfs" "$@"; }
            cd all/home; mkdir bob/given; touch bob/given/outside ann/{text,roots}; chmod 600 ann/roots
            chown -R 1000 ann/text bob/given; chown 1000 ann; "$top/dfs" --identity "$admin" snapshot create
            rm bob/given/outside; mv bob/given ann; rm ann/text ann/roots; cd $top
            [ "$(dfs diff ro --from 0s | xargs)" = 'added given/ removed roots removed text' ]
            [ "$(dfs diff ro/given --from 0s | xargs)" = 'added ./' ]
            says text dfs history ro; fails '' dfs undo ro/text; fails '' dfs forget ro/text; [ ! -e own/text ]
            says 'no snapshot has' dfs history own/given; fails 'no snapshot has' dfs undo own/given/outside
            dfs undo own/text; [ -e own/text ]; dfs forget own/text
            chmod 777 all/home/ann; fails 'another user' "$top/dfs" --identity "$squashed" undo own/roots"#;
        let (admin, squashed) = (admin.folder.display(), squashed.folder.display());
        run(
            &folder,
            &format!("top=$PWD; admin={admin}; squashed={squashed}; {script}"),
        );
    }
}
