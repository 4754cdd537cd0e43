//! Tests of the space grant ledger.

use super::{
    capacity::Tier,
    grants::{Claim, Demand, Grants, QuotaLeft},
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::{Scope, SpaceGrant},
};
use proptest::prelude::*;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const NOW: Duration = Duration::from_secs(100);

fn append(writer: u64, bytes: u64, left: Option<u64>) -> Demand {
    let quota = |left| QuotaLeft {
        directory: InodeId::ROOT,
        limit: left,
        used: 0,
    };
    Demand {
        session: SessionId(writer),
        inode: InodeId(writer),
        scope: Scope::default(),
        stored: 0,
        bytes,
        growth: bytes,
        copies: 3,
        quotas: left.map(quota).into_iter().collect(),
    }
}

proptest! {
    #[test]
    fn grants_never_exceed_the_disks_or_the_quota(
        free in 0..64 * MIB,
        left in 0..64 * MIB,
        writes in prop::collection::vec((0..5u64, 1..=MIB), 1..200),
    ) {
        let mut grants = Grants::default();
        let mut granted = 0;
        for (writer, bytes) in writes {
            granted += match grants.decide(&append(writer, bytes, Some(left)), |_| free, NOW) {
                Ok(SpaceGrant::Credit(_, credit)) => credit,
                Ok(SpaceGrant::WriteThrough(_)) => bytes,
                _ => 0,
            };
        }
        prop_assert!(granted <= free.min(left));
    }
}

#[test]
fn an_idle_grant_is_recalled_before_a_write_is_refused() {
    let mut grants = Grants::default();
    grants
        .decide(&append(1, 1, None), |_| 8 * MIB, NOW)
        .unwrap();
    let ask = |grants: &mut Grants| grants.decide(&append(2, MIB, None), |_| MIB, NOW);
    assert!(matches!(ask(&mut grants), Ok(SpaceGrant::Retry(_))));
    assert_eq!(grants.take_recalls(), [SessionId(1)]);
    grants.report(SessionId(1), Vec::new());
    assert!(matches!(ask(&mut grants), Ok(SpaceGrant::WriteThrough(_))));
}

#[test]
fn truncated_bytes_go_to_their_writer_first() {
    let mut grants = Grants::default();
    let missing = Claim {
        bytes: MIB,
        copies: 3,
        quotas: vec![InodeId::ROOT],
    };
    grants.truncating(InodeId(1), MIB, missing, Vec::new(), NOW);
    let headroom = |tier| if tier == Tier::Growth { 0 } else { MIB };
    let rival = grants.decide(&append(2, 1, Some(MIB)), |_| u64::MAX, NOW);
    assert!(matches!(rival, Ok(SpaceGrant::Retry(_))));
    let rival = grants.decide(&append(2, 1, None), headroom, NOW);
    assert!(matches!(rival, Err(FsError::NoSpace(_))));
    let owner = grants.decide(&append(1, MIB, Some(MIB)), headroom, NOW);
    assert!(matches!(owner, Ok(SpaceGrant::WriteThrough(_))));
}

#[test]
fn fifty_idle_mounts_leave_credit_for_one_more() {
    let mut grants = Grants::default();
    for writer in 0..=50 {
        let granted = grants.decide(&append(writer, 1, None), |_| 1024 * MIB, NOW);
        assert!(matches!(granted, Ok(SpaceGrant::Credit(..))), "{writer}");
    }
}
