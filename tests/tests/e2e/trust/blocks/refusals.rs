//! A capability fits one identity, block, right, chain and set of bytes, and nothing else.

use super::holder::{
    SMALL, allocate, fetch, layout, link, locate, minion, new_mount, open, pattern, stored,
    truncate, unauthorized,
};
use crate::trust::world::{Member, World, read, soon, write};
use dfs_client::Dfs;
use dfs_proto::{
    block::{BlockPlace, Capability},
    change::{Caller, Make},
    error::BlockError,
    id::{BlockId, InodeId, SessionId},
    name::Name,
    service::{AdminClient, Append, Rights},
    view::EXTENTS_PER_ANSWER_MAX,
};
use dfs_trust::{Authority, Role};

#[tokio::test(flavor = "multi_thread")]
async fn forged_foreign_and_altered_capabilities_read_nothing() {
    let world = World::secured(1).await;
    let (inode, ann) = (stored(&world).await, world.member(Role::Client).await);
    let (place, holder) = (locate(&world, &ann, inode).await, &world.minions[0]);
    let own = link(&world, &ann, holder.id).await;
    assert_eq!(fetch(&own, &place, 0..1).await, Ok(pattern(1, SMALL)));

    let genuine = place.capability.0.to_vec();
    let terms = dfs_trust::Capability::from_bytes(&genuine)
        .unwrap()
        .terms()
        .clone();
    let key = Authority::generate(world.filesystem.0).block_key(holder.member.id, terms.key_number);
    let forged = dfs_trust::Capability::sign(terms, world.filesystem.0, place.block.0, [&key]);
    let flipped = (0..genuine.len() * 8).map(|bit| {
        let mut bytes = genuine.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    for bytes in flipped.chain([Vec::new(), forged.to_bytes()]) {
        let altered = BlockPlace {
            capability: Capability(bytes.into()),
            ..place.clone()
        };
        assert_eq!(fetch(&own, &altered, 0..1).await, unauthorized(&place));
    }
    // A missing block gets the same reply as an existing one.
    let missing = BlockPlace {
        block: BlockId(place.block.0 + 1),
        ..place.clone()
    };
    assert_eq!(fetch(&own, &missing, 0..1).await, unauthorized(&missing));
    for role in [Role::Client, Role::Minion] {
        let other = link(&world, &world.member(role).await, holder.id).await;
        assert_eq!(fetch(&other, &place, 0..1).await, unauthorized(&place));
    }
    let synced = own.sync(soon(), place.capability.clone(), place.block, 1);
    assert_eq!(synced.await.unwrap(), unauthorized(&place));

    let admin: AdminClient = world.call(&ann).await;
    let shown = admin
        .layout(soon(), inode, 0)
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert_eq!(shown.blocks[0].capability, Capability::default());
    assert!(format!("{place:?}").contains("capability: ***"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_writer_and_earlier_minions_of_its_chain_may_append() {
    let mut world = World::secured(2).await;
    let (inode, ann) = (stored(&world).await, world.member(Role::Client).await);
    let (place, append) = allocate(&world, &ann, inode).await;
    world.add_minion().await;
    let (head, tail) = (place.replicas[0], minion(&world, place.replicas[1]));
    let outsider = &world.minions[2];
    let send = async |member: &Member, to, append: Append| {
        link(&world, member, to)
            .await
            .append(soon(), append)
            .await
            .unwrap()
    };
    let along = |chain| Append {
        chain,
        ..append.clone()
    };

    let bob = world.member(Role::Client).await;
    for (member, to) in [
        (&bob, head),
        (&tail.member, head),
        (&outsider.member, tail.id),
        (&ann, outsider.id),
    ] {
        assert_eq!(
            send(member, to, along(Vec::new())).await,
            unauthorized(&place)
        );
    }
    assert_eq!(
        send(&ann, tail.id, append.clone()).await,
        unauthorized(&place)
    );
    let other_session = Append {
        session: SessionId(7),
        ..append.clone()
    };
    assert_eq!(send(&ann, head, other_session).await, unauthorized(&place));
    let readable = locate(&world, &ann, inode).await;
    let as_reader = Append {
        capability: readable.capability.clone(),
        block: readable.block,
        session: SessionId(0),
        ..along(Vec::new())
    };
    assert_eq!(send(&ann, head, as_reader).await, unauthorized(&readable));

    // The last bytes are the tail's HMAC. Its refusal must not count as a failure of that minion.
    let mut bytes = place.capability.0.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let altered = Append {
        capability: Capability(bytes.into()),
        ..append.clone()
    };
    assert_eq!(send(&ann, head, altered).await, unauthorized(&place));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_reaches_only_the_minions_of_its_capability() {
    let mut world = World::secured(2).await;
    let (inode, ann) = (stored(&world).await, world.member(Role::Client).await);
    let (place, append) = allocate(&world, &ann, inode).await;
    world.add_minion().await;
    let (tail, outsider) = (minion(&world, place.replicas[1]), &world.minions[2]);
    let head = link(&world, &ann, place.replicas[0]).await;

    // The head dials neither a socket nor a minion that the capability does not name.
    for (next, address) in [
        (tail.id, &tail.socket),
        (outsider.id, &outsider.socket),
        (outsider.id, &outsider.address),
    ] {
        let diverted = Append {
            chain: vec![(next, vec![address.clone()])],
            ..append.clone()
        };
        let sent = head.append(soon(), diverted).await.unwrap();
        assert!(
            matches!(sent, Err(BlockError::NextFailed { .. })),
            "{address}: {sent:?}"
        );
    }
    assert_eq!(
        head.append(soon(), append).await.unwrap().unwrap().length,
        4
    );
    let last = link(&world, &ann, tail.id).await;
    assert_eq!(fetch(&last, &place, 0..4).await.unwrap(), b"data");

    // A mount likewise learns which identity must answer for each minion.
    for entry in world.leader().minions.roster_entries() {
        assert_eq!(entry.identity, Some(minion(&world, entry.minion).member.id));
    }

    // Neither the log nor the reply cache holds the capability.
    world.leader().settled().await.unwrap();
    world.leader().host.group.checkpoint().await.unwrap();
    let mut paths = vec![world.data.join("log"), world.data.join("tables")];
    while let Some(path) = paths.pop() {
        match path.read_dir() {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => {
                let (bytes, secret) = (std::fs::read(&path).unwrap(), &place.capability.0[..]);
                assert!(
                    !bytes.windows(secret.len()).any(|part| part == secret),
                    "{path:?}"
                );
            }
        }
    }
}

/// Creates a directory and a client that is limited to it.
async fn limited(world: &World, dfs: &Dfs) -> (InodeId, Member) {
    let (name, caller) = (
        Name::new(&b"home"[..]).unwrap(),
        Caller {
            uid: 0,
            gid: 0,
            umask: 0,
        },
    );
    let made = dfs.make(InodeId::ROOT, &name, Make::Directory, 0o777, caller);
    let home = made.await.unwrap().inode;
    let rights = Rights {
        below: Some(home),
        ..Rights::default()
    };
    (home, world.limited(rights).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_client_reads_no_neighbouring_bytes() {
    let world = World::secured(1).await;
    let dfs = new_mount(&world).await;
    let (home, ann) = limited(&world, &dfs).await;
    write(&dfs, InodeId::ROOT, "before", &pattern(1, SMALL)).await;
    let inode = write(&dfs, home, "own", &pattern(2, SMALL)).await;
    write(&dfs, InodeId::ROOT, "after", &pattern(3, SMALL)).await;
    truncate(&dfs, inode, 8000).await;

    let squashed = world
        .limited(Rights {
            squash: true,
            ..Rights::default()
        })
        .await;
    let place = locate(&world, &squashed, inode).await;
    let own = link(&world, &squashed, place.replicas[0]).await;
    assert_eq!(fetch(&own, &place, 0..1).await, unauthorized(&place));

    let layout = layout(&world, &ann, inode).await;
    let (place, extent) = (&layout.blocks[0], layout.extents[0]);
    let (start, end) = (extent.block_offset, extent.block_end());
    assert_eq!(start as usize, SMALL, "the files share a block");
    let link = link(&world, &ann, place.replicas[0]).await;
    for range in [0..1, start - 1..end, start..end + 1, 2 * start..3 * start] {
        assert_eq!(fetch(&link, place, range).await, unauthorized(place));
    }
    // The stored piece still has the truncated bytes.
    assert_eq!(fetch(&link, place, start..end).await, Ok(pattern(2, 8000)));
    assert_eq!(
        read(&world.mount(&ann).await, inode).await,
        Ok(pattern(2, 8000))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_client_reads_a_file_of_several_layouts() {
    let world = World::secured(1).await;
    let dfs = new_mount(&world).await;
    let (home, ann) = limited(&world, &dfs).await;
    let mut bytes = pattern(1, EXTENTS_PER_ANSWER_MAX * 4096);
    let inode = write(&dfs, home, "patched", &bytes).await;
    let file = open(&dfs, inode).await;
    for at in (0..bytes.len()).step_by(3000) {
        bytes[at..at + 100].fill(7);
        file.write(Some(at as u64), &[7; 100], false).await.unwrap();
    }
    file.fsync().await.unwrap();
    assert!(layout(&world, &ann, inode).await.until < bytes.len() as u64 / 2);
    assert!(read(&world.mount(&ann).await, inode).await.unwrap() == bytes);
}
