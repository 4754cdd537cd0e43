//! Tests of the session table.

use super::*;
use crate::sessions::entry::EVENTS_MAX;
use dfs_proto::id::BlockId;

const SESSION: SessionId = SessionId(5);

#[test]
fn sessions_expire_after_a_term_without_renewal() {
    let at = Duration::from_secs;
    let mut session_table = SessionTable::of(0, Timing::DEFAULT);
    session_table.open(SESSION, at(10));
    assert!(session_table.expired(at(40)).is_empty());
    assert_eq!(session_table.expired(at(41)), [SESSION]);
    assert!(session_table.renew(SESSION, at(41)));
    assert!(session_table.expired(at(71)).is_empty());
    assert_eq!(session_table.is_confirmed(SESSION), Some(true));
    session_table.keep(SESSION, at(71));
    session_table.renew_all(at(100));
    assert!(session_table.expired(at(130)).is_empty());
    session_table.end(SESSION);
    assert!(!session_table.renew(SESSION, at(131)) && !session_table.is_open(SESSION));
}

#[test]
fn events_are_redelivered_until_acknowledged() {
    let mut session_table = SessionTable::of(0, Timing::DEFAULT);
    session_table.open(SESSION, Duration::ZERO);
    let soon = |n| Event::SealSoon(BlockId(n));
    session_table.send_event(SESSION, soon(1));
    session_table.broadcast(&soon(2));
    let all = EventBatch {
        last: 2,
        events: vec![soon(1), soon(2)],
    };
    assert_eq!(session_table.after(SESSION, 0), Some(all.clone()));
    assert_eq!(session_table.after(SESSION, 0), Some(all));
    assert_eq!(
        session_table.after(SESSION, 1),
        Some(EventBatch {
            last: 2,
            events: vec![soon(2)]
        })
    );
    assert_eq!(
        session_table.after(SESSION, 2),
        Some(EventBatch {
            last: 2,
            events: vec![]
        })
    );
    session_table.send_event(SESSION, Event::Roster(Vec::new()));
    session_table.send_event(SESSION, Event::Roster(Vec::new()));
    let sent = session_table.after(SESSION, 2).expect("there");
    assert_eq!((sent.last, sent.events.len()), (4, 1));
}

#[test]
fn an_inherited_session_is_confirmed_after_invalidating() {
    let mut session_table = SessionTable::of(2, Timing::DEFAULT);
    let base = 2 << COUNTER_BITS;
    session_table.keep(SESSION, Duration::ZERO);
    let of = |commit, confirm| PendingSessions { commit, confirm };
    let mut waiting = session_table.yet();
    assert_eq!(*waiting.borrow_and_update(), of(1, 1));
    for before in [0, 70, 1 << COUNTER_BITS | 9] {
        let sent = session_table.after(SESSION, before).expect("there");
        assert_eq!((sent.last, sent.events), (base + 1, vec![Event::ForgetAll]));
        assert_eq!(session_table.is_confirmed(SESSION), Some(false));
    }
    session_table.committed(SESSION, 70);
    assert!(
        session_table.is_uncommitted(SESSION),
        "that was another leader"
    );
    session_table.overtake(SESSION, InodeId(5));
    assert!(
        session_table.is_overtaken(SESSION, InodeId(5))
            && !session_table.is_overtaken(SESSION, InodeId(6))
    );
    session_table.committed(SESSION, base + 1);
    assert!(
        !session_table.is_uncommitted(SESSION) && !session_table.is_overtaken(SESSION, InodeId(5))
    );
    assert_eq!(*waiting.borrow_and_update(), of(0, 1));
    let sent = session_table.after(SESSION, base + 1).expect("there");
    assert_eq!((sent.last, sent.events.len()), (base + 1, 0));
    assert_eq!(session_table.is_confirmed(SESSION), Some(true));
    assert_eq!(*waiting.borrow_and_update(), of(0, 0));
}

#[test]
fn an_event_is_pending_until_acknowledged_or_the_lease_expires() {
    let at = Duration::from_secs;
    let mut session_table = SessionTable::of(0, Timing::DEFAULT);
    session_table.open(SESSION, at(10));
    let sent = session_table
        .send_event(SESSION, Event::SealSoon(BlockId(1)))
        .expect("there");
    let Heard::NotYet(_, until) = session_table.heard(SESSION, sent, at(12)) else {
        panic!("nothing was acknowledged");
    };
    assert_eq!(until, at(18) + dfs_proto::timing::CLOCK_DRIFT);
    assert!(matches!(
        session_table.heard(SESSION, sent, until),
        Heard::Silent
    ));
    session_table.renew(SESSION, at(13));
    assert!(matches!(
        session_table.heard(SESSION, sent, until),
        Heard::NotYet(..)
    ));
    session_table.after(SESSION, sent);
    assert!(matches!(
        session_table.heard(SESSION, sent, at(14)),
        Heard::Yes
    ));
    let next = session_table
        .send_event(SESSION, Event::ForgetAll)
        .expect("there");
    session_table.end(SESSION);
    assert!(matches!(
        session_table.heard(SESSION, next, at(14)),
        Heard::Yes
    ));
}

#[test]
fn an_overflowing_queue_becomes_one_full_invalidation() {
    let mut session_table = SessionTable::of(0, Timing::DEFAULT);
    session_table.open(SESSION, Duration::ZERO);
    for n in 0..=(EVENTS_MAX as u64) {
        session_table.send_event(SESSION, Event::SealSoon(BlockId(n)));
    }
    let sent = session_table.after(SESSION, 0).expect("there");
    assert_eq!(sent.events.len(), 2);
    assert_eq!(sent.events[0], Event::ForgetAll);
}

#[test]
fn a_returning_session_lapses_only_once() {
    let (mut table, session) = (SessionTable::of(1, Timing::DEFAULT), SessionId(1));
    table.keep(session, Duration::ZERO);
    for _ in ["inherited", "resumed"] {
        assert_eq!(table.absent(), [session]);
        table.note_voided(session);
        assert_eq!(table.absent(), []);
        table.suspend(session, Duration::ZERO);
        table.resume(session);
    }
}

#[test]
fn a_client_that_knows_forgotten_events_still_drops_its_cache() {
    let mut table = SessionTable::of(0, Timing::DEFAULT);
    table.open(SESSION, Duration::ZERO);
    table.void_caches();
    let sent = table.after(SESSION, 1000).expect("there");
    assert_eq!(sent.events, [Event::ForgetAll]);
}
