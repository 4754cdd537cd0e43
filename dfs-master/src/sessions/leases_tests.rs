//! Tests of the lease table, including a model check against all replies that sessions may cache.

use super::*;
use proptest::prelude::*;

const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const C: SessionId = SessionId(3);
const FILE: InodeId = InodeId(10);
const DIR: InodeId = InodeId(20);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes()).unwrap()
}

fn file() -> Vec<AffectedInode> {
    vec![AffectedInode {
        inode: FILE,
        directory: false,
        names: Vec::new(),
        only_names: false,
        content: true,
    }]
}

fn lent(leases: &mut Leases, session: SessionId, inodes: [InodeId; 1], now: Duration) -> bool {
    leases.grant(session, inodes, None, now) == ReadLease::Granted
}

fn entry(text: &str) -> Vec<AffectedInode> {
    vec![AffectedInode {
        inode: DIR,
        directory: true,
        names: vec![name(text)],
        only_names: true,
        content: false,
    }]
}

#[test]
fn leased_permissions_outlast_only_changes_of_entries() {
    let mut leases = Leases::of(0);
    let create = leases.begin(A, entry("a"), at(0));
    assert!(leases.grant_permissions(B, DIR, at(0)));
    leases.end(&create, true, at(0));
    let create = leases.begin(A, entry("b"), at(0));
    assert!(create.recalls.is_empty() && leases.end(&create, true, at(0)));
    assert_eq!(leases.claim(A, DIR), None);
    let mut chmod = entry("c");
    chmod[0].only_names = false;
    let chmod = leases.begin(A, chmod, at(0));
    assert!(chmod.recalls.len() == 1 && !leases.grant_permissions(B, DIR, at(0)));
    leases.end(&chmod, true, at(0));
    assert!(leases.claim(A, DIR).is_some() && !leases.grant_permissions(B, DIR, at(0)));
}

#[test]
fn a_content_change_recalls_and_ends_a_file_lease() {
    let mut leases = Leases::of(0);
    assert!(lent(&mut leases, A, [FILE], at(0)) && lent(&mut leases, B, [FILE], at(0)));
    let begun = leases.begin(A, file(), at(1));
    let recall = Recall {
        inode: FILE,
        names: Vec::new(),
        whole: false,
        content: true,
        writes: None,
    };
    assert_eq!(begun.recalls, [(B, recall)]);
    assert!(!lent(&mut leases, B, [FILE], at(1)), "while it changes");
    assert!(lent(&mut leases, A, [FILE], at(1)), "its own change");
    assert!(leases.end(&begun, true, at(1)));
    let again = leases.begin(A, file(), at(2));
    assert_eq!(again.recalls, []);
    leases.end(&again, true, at(2));
    let other = leases.begin(B, file(), at(3));
    assert_eq!(
        other.recalls.len(),
        1,
        "A caches the reply to its own change"
    );
}

#[test]
fn a_session_at_the_lease_limit_does_not_starve_another() {
    let mut leases = Leases::of(0);
    let mut of_a = (1..).map(|n| InodeId(n * 64));
    while lent(&mut leases, A, [of_a.next().unwrap()], at(0)) {}
    assert_eq!(leases.inodes(), crate::sessions::holders::RECORDS_MAX);
    let theirs = of_a.next().unwrap();
    assert!(lent(&mut leases, B, [theirs], at(0)));
}

#[test]
fn a_name_change_recalls_only_that_name() {
    let mut leases = Leases::of(0);
    assert!(lent(&mut leases, B, [DIR], at(0)));
    for (second, text) in [(2, "one"), (4, "two")] {
        let begun = leases.begin(A, entry(text), at(second));
        let (holder, recall) = &begun.recalls[0];
        assert_eq!((*holder, recall.whole), (B, false));
        assert_eq!(recall.names, [name(text)]);
        leases.end(&begun, true, at(second));
    }
}

#[test]
fn sessions_that_begin_to_take_turns_get_time_to_expire_their_names() {
    let mut leases = Leases::of(0);
    for start in [at(1), at(20)] {
        assert!(lent(&mut leases, A, [DIR], start) && lent(&mut leases, B, [DIR], start));
        let turns = (0..2000).step_by(10).map(Duration::from_millis);
        let whole = turns.zip([A, B].repeat(100)).find(|&(passed, session)| {
            let begun = leases.begin(session, entry("x"), start + passed);
            leases.end(&begun, true, start + passed);
            begun.recalls.iter().any(|(_, recall)| recall.whole)
        });
        assert!(whole.is_some_and(|(passed, _)| passed >= TURNS_SETTLE));
    }
}

#[test]
fn a_contended_directory_is_not_leased_for_a_while() {
    let mut leases = Leases::of(0);
    let mut whole = 0;
    for round in 0..100 {
        let now = Duration::from_millis(round * 10);
        lent(&mut leases, B, [DIR], now);
        let begun = leases.begin(A, entry("x"), now);
        whole += begun.recalls.iter().filter(|(_, r)| r.whole).count();
        assert!(round < 4 || begun.recalls.is_empty());
        leases.end(&begun, true, now);
    }
    assert_eq!(whole, 1);
    assert!(!lent(&mut leases, B, [DIR], at(1)));
    assert!(lent(&mut leases, B, [DIR], at(2)));
}

#[test]
fn a_slowly_changing_directory_stays_leased_and_drops_idle_holders() {
    let mut leases = Leases::of(0);
    let (idle, mut idle_recalls) = (SessionId(99), 0);
    assert!(lent(&mut leases, idle, [DIR], at(0)));
    for round in 1..200 {
        let now = Duration::from_millis(round * 50);
        assert!(lent(&mut leases, B, [DIR], now), "round {round}");
        let begun = leases.begin(A, entry("x"), now);
        idle_recalls += begun.recalls.iter().filter(|(one, _)| *one == idle).count();
        leases.end(&begun, true, now);
    }
    assert_eq!(idle_recalls, usize::from(WHOLE_EVERY));
}

#[test]
fn replies_to_concurrent_changes_are_not_cached() {
    let mut leases = Leases::of(0);
    let ours = leases.begin(A, file(), at(0));
    let theirs = leases.begin(B, file(), at(0));
    assert!(
        !leases.end(&theirs, true, at(0)),
        "another may be applied after it"
    );
    assert!(!leases.end(&ours, true, at(0)), "the reply may be stale");
}

#[test]
fn a_new_inode_regains_its_write_lease_when_its_batch_is_sent_again() {
    let mut leases = Leases::of(0);
    leases.claim_new(A, DIR, at(0));
    leases.closed(A, &[DIR]);
    leases.claim_new(A, DIR, at(0));
    assert_eq!(
        leases.grant(B, [DIR], None, at(0)),
        ReadLease::Written(vec![DIR])
    );
}

#[test]
fn an_acquisition_yields_to_readers_and_to_requests_in_progress() {
    let mut leases = Leases::of(0);
    leases.pin(DIR);
    assert!(lent(&mut leases, A, [DIR], at(5)) && lent(&mut leases, B, [DIR], at(5)));
    leases.evict(B, DIR, at(5));
    assert_eq!(
        leases.acquire(A, DIR, at(9)),
        None,
        "B has read since the recall"
    );
    leases.evict(B, DIR, at(6));
    leases.pin(DIR);
    assert_eq!(
        leases.acquire(A, DIR, at(9)),
        None,
        "a request has found no writer"
    );
    leases.unpin(DIR);
    assert!(leases.acquire(A, DIR, at(9)).is_some());
}

#[test]
fn only_an_active_reader_keeps_acquisitions_off_a_hot_directory() {
    for is_active in [false, true] {
        let mut leases = Leases::of(0);
        assert!(lent(&mut leases, B, [DIR], at(0)));
        for _ in 0..HEAT_RECALLS {
            let begun = leases.begin(A, entry("x"), at(5));
            leases.end(&begun, true, at(5));
        }
        assert!(!lent(
            &mut leases,
            if is_active { B } else { A },
            [DIR],
            at(5)
        ));
        leases.cool(A, DIR, at(4));
        assert_eq!(leases.is_calm(A, DIR, at(5)), !is_active);
    }
}

#[test]
fn a_hot_directory_is_leased_again_after_a_pause_or_its_longest_time() {
    let gap = HEAT_PAUSE / 2;
    for (changes, hot_for) in [(0, HEAT_PAUSE), (4, HEAT_PAUSE * 3), (15, HEAT_TIME)] {
        let mut leases = Leases::of(0);
        assert!(lent(&mut leases, B, [DIR], at(0)));
        let burst = (0..HEAT_RECALLS).map(|_| at(5));
        for now in burst.chain((1..=changes).map(|turn| at(5) + gap * turn)) {
            let begun = leases.begin(A, entry("x"), now);
            leases.end(&begun, true, now);
        }
        let end = at(5) + hot_for;
        assert!(!lent(&mut leases, B, [DIR], end - gap / 2), "{changes}");
        assert!(lent(&mut leases, B, [DIR], end), "{changes}");
    }
}

#[test]
fn names_are_changed_one_at_a_time() {
    let mut leases = Leases::of(0);
    let both = [(DIR, name("a")), (DIR, name("b"))];
    assert!(leases.take_names(&both));
    assert!(!leases.take_names(&both[1..]));
    assert!(leases.take_names(&[(DIR, name("c"))]));
    leases.give_back(&both);
    assert!(leases.take_names(&both[1..]));
}

#[test]
fn expired_leases_are_swept() {
    let mut leases = Leases::of(0);
    assert_eq!(
        leases.grant(A, (0..1000).map(InodeId), None, at(0)),
        ReadLease::Granted
    );
    let unfinished = leases.begin(B, file(), at(0));
    assert_eq!(leases.inodes(), 1000);
    for _ in 0..SHARDS {
        leases.holders_to_sweep();
        leases.sweep(at(100), |_| true);
    }
    assert_eq!(leases.inodes(), 1000);
    for _ in 0..SHARDS {
        leases.holders_to_sweep();
        leases.sweep(at(331), |_| true);
    }
    assert_eq!(leases.inodes(), 0);
    assert!(leases.held(FILE).is_some(), "a marked inode stays");
    leases.end(&unfinished, false, at(331));
    assert!(leases.held(FILE).is_none());
}

/// Returns a table in which A holds the file's write lease.
fn written() -> Leases {
    let mut leases = Leases::of(0);
    let begun = leases.begin(A, file(), at(0));
    assert!(leases.end(&begun, true, at(0)) && leases.claim(A, FILE).is_some());
    leases
}

#[test]
fn readers_wait_until_the_writer_has_shared() {
    let mut leases = written();
    assert!(lent(&mut leases, A, [FILE], at(1)), "the writer itself");
    assert_eq!(
        leases.grant(B, [FILE], Some(0), at(1)),
        ReadLease::Written(vec![FILE])
    );
    let writer = leases.writer(FILE, B).expect("A writes");
    assert_eq!((writer.session, writer.asked), (A, None));
    leases.asked(FILE, writer.claim, 7);
    leases.shared(FILE, writer.claim - 1);
    assert_eq!(leases.writer(FILE, B).expect("still").asked, Some(7));
    leases.shared(FILE, writer.claim);
    assert_eq!(leases.writer(FILE, B), None);
    assert!(lent(&mut leases, B, [FILE], at(1)));
    assert!(leases.claim(A, FILE).is_none(), "B holds a read lease");
    let again = leases.begin(A, file(), at(2));
    assert_eq!((again.recalls.len(), again.writers.len()), (1, 0));
    assert!(leases.end(&again, true, at(2)) && leases.claim(A, FILE).is_some());
    leases.asked(FILE, writer.claim, 9);
    assert_eq!(leases.writer(FILE, B).expect("anew").asked, None);
}

/// Two readers wait for a writer. A second writer takes the lease before the slower reader sees
/// that the first has shared.
#[test]
fn a_late_share_does_not_end_the_next_write_lease() {
    let mut leases = written();
    let first = leases.writer(FILE, C).expect("A writes").claim;
    leases.asked(FILE, first, 7);
    leases.shared(FILE, first);
    let begun = leases.begin(B, file(), at(1));
    assert!(leases.end(&begun, true, at(1)));
    let second = leases.claim(B, FILE).expect("the only holder");
    // Each session counts its own events.
    leases.asked(FILE, second, 7);
    leases.shared(FILE, first);
    assert!(leases.writer(FILE, C).is_some(), "B has not shared yet");
    leases.shared(FILE, second);
    assert_eq!(leases.writer(FILE, C), None);
}

#[test]
fn a_writer_gets_the_same_lease_unless_it_is_being_recalled() {
    let mut leases = written();
    let writer = leases.writer(FILE, B).expect("A writes");
    assert_eq!(leases.claim_or_keep(A, FILE), Some(writer.claim));
    assert_eq!(leases.claim_or_keep(B, FILE), None, "A holds it");
    leases.asked(FILE, writer.claim, 7);
    assert_eq!(leases.claim_or_keep(A, FILE), None, "being recalled");
    leases.shared(FILE, writer.claim);
    let next = leases.claim_or_keep(A, FILE).expect("the only holder");
    assert!(next > writer.claim);
    let begun = leases.begin(B, file(), at(1));
    assert_eq!(leases.claim_or_keep(A, FILE), None, "B changes it");
    leases.end(&begun, true, at(1));
}

#[test]
fn a_writer_is_recalled_by_any_change_of_the_file_and_does_not_age() {
    for content in [true, false] {
        let mut leases = written();
        let mut affected = file();
        affected[0].content = content;
        let begun = leases.begin(B, affected, at(1000));
        assert_eq!((begun.recalls[0].0, &begun.writers), (A, &vec![A]));
        assert!(leases.end(&begun, true, at(1000)));
        assert_eq!(leases.writer(FILE, B), None);
    }
}

#[test]
fn close_releases_the_write_lease() {
    let mut leases = written();
    leases.closed(B, &[FILE]);
    assert!(leases.writer(FILE, B).is_some());
    leases.closed(A, &[FILE]);
    assert!(lent(&mut leases, B, [FILE], at(1)));
}

#[test]
fn a_data_read_waits_for_a_change_unless_that_would_deadlock() {
    let mut leases = Leases::of(0);
    assert!(lent(&mut leases, B, [FILE], at(0)));
    let begun = leases.begin(A, file(), at(1));
    let third = SessionId(3);
    let bytes =
        |leases: &mut Leases, session, heard| leases.grant(session, [FILE], Some(heard), at(1));
    assert_eq!(bytes(&mut leases, third, 9), ReadLease::Changing);
    assert_eq!(
        bytes(&mut leases, B, 9),
        ReadLease::Denied,
        "recall not sent"
    );
    leases.recall_sent(FILE, B, 7);
    assert_eq!(bytes(&mut leases, B, 6), ReadLease::Denied, "waited for");
    assert_eq!(
        bytes(&mut leases, B, 7),
        ReadLease::Changing,
        "it has answered"
    );
    let answer = leases.begin(B, file(), at(1));
    assert!(answer.answers && !begun.answers);
    leases.end(&answer, true, at(1));
    leases.end(&begun, true, at(1));
    assert_eq!(bytes(&mut leases, third, 0), ReadLease::Granted);
}

#[test]
fn a_commit_that_a_change_awaits_never_waits_itself() {
    let mut leases = Leases::of(0);
    assert!(
        [A, B, C]
            .into_iter()
            .all(|one| lent(&mut leases, one, [FILE], at(0)))
    );
    assert!(!leases.begin(A, file(), at(1)).answers);
    for session in [B, C, B] {
        let commit = leases.begin(session, file(), at(1));
        assert!(commit.answers);
        leases.end(&commit, true, at(1));
    }
}

#[test]
fn a_disowned_change_blocks_leases_for_its_own_session_too() {
    let mut leases = written();
    let mut lost = leases.begin(A, file(), at(1));
    let another = leases.begin(A, file(), at(1));
    let recalls = leases.disown(&mut lost);
    let recall = Recall {
        inode: FILE,
        names: Vec::new(),
        whole: true,
        content: true,
        writes: Some(1),
    };
    assert_eq!(recalls, [(A, recall)]);
    leases.recall_sent(FILE, A, 7);
    for session in [A, B] {
        assert!(!lent(&mut leases, session, [FILE], at(1)));
    }
    assert!(
        !leases.end(&another, true, at(1)),
        "the lost one may be applied after it"
    );
    leases.end(&lost, false, at(1));
    assert_eq!(leases.holders(FILE), [A], "the recall was not awaited");
    leases.closed(A, &[FILE]);
    assert!(lent(&mut leases, B, [FILE], at(1)));
}

#[derive(Debug, Clone)]
enum Step {
    Read(u64, u64),
    Begin(u64, u64),
    Disown(usize),
    Apply(usize),
    End(usize),
    Write(u64, u64),
    Share(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        (1u64..4, 0u64..3).prop_map(|(s, i)| Step::Read(s, i)),
        (1u64..4, 0u64..3).prop_map(|(s, i)| Step::Begin(s, i)),
        (0usize..8).prop_map(Step::Disown),
        (0usize..8).prop_map(Step::Apply),
        (0usize..8).prop_map(Step::End),
        (1u64..4, 1u64..3).prop_map(|(s, i)| Step::Write(s, i)),
        (1u64..3).prop_map(Step::Share),
    ];
    prop::collection::vec(step, 1..200)
}

struct Under {
    session: u64,
    inode: u64,
    begun: Begun,
    /// The session has abandoned the request and no longer uses its cached copy.
    is_disowned: bool,
    /// The version that the change created.
    applied: Option<u64>,
}

proptest! {
    /// No session caches a stale version, unless the reply to its own change is pending.
    ///
    /// The model has a version and an optional writer for each inode; every buffered write creates
    /// a version. Each session has a cached version and a newest seen version, below which it
    /// caches nothing.
    #[test]
    fn no_session_caches_a_stale_version(steps in steps()) {
        let mut leases = Leases::of(0);
        let mut versions = [0u64; 3];
        let mut kept: HashMap<(u64, u64), u64> = HashMap::new();
        let mut heard: HashMap<(u64, u64), u64> = HashMap::new();
        let mut under: Vec<Under> = Vec::new();
        let mut writers: HashMap<u64, u64> = HashMap::new();
        for (tick, step) in steps.into_iter().enumerate() {
            let now = Duration::from_millis(tick as u64 * 700);
            match step {
                Step::Write(session, inode) => {
                    if writers.get(&inode) == Some(&session) {
                        let version = &mut versions[usize::try_from(inode).unwrap()];
                        *version += 1;
                        kept.insert((session, inode), *version);
                        heard.insert((session, inode), *version);
                    }
                }
                Step::Share(inode) => {
                    let writer = leases.writer(InodeId(inode), SessionId(0));
                    let ours = writers.remove(&inode).map(SessionId);
                    prop_assert!(ours.is_none() || ours == writer.map(|w| w.session));
                    if let Some(writer) = writer {
                        // Each session counts its own events.
                        leases.asked(InodeId(inode), writer.claim, 1);
                        leases.shared(InodeId(inode), writer.claim);
                    }
                }
                Step::Read(session, inode) => {
                    let writer = writers.get(&inode).filter(|writer| **writer != session);
                    if writer.is_some() {
                        let lend = leases.grant(SessionId(session), [InodeId(inode)], None, now);
                        prop_assert_eq!(lend, ReadLease::Written(vec![InodeId(inode)]));
                        continue;
                    }
                    let newest = versions[usize::try_from(inode).unwrap()];
                    heard.insert((session, inode), newest);
                    if lent(&mut leases, SessionId(session), [InodeId(inode)], now) {
                        kept.insert((session, inode), newest);
                    }
                }
                Step::Begin(session, inode) => {
                    let affected = vec![AffectedInode {
only_names: false,
                        inode: InodeId(inode),
                        directory: inode == 0,
                        names: Vec::new(),
                        content: inode != 0,
                    }];
                    let begun = leases.begin(SessionId(session), affected, now);
                    for (other, _) in &begun.recalls {
                        kept.remove(&(other.0, inode));
                        if writers.get(&inode) == Some(&other.0) {
                            writers.remove(&inode);
                        }
                    }
                    under.push(Under { session, inode, begun, is_disowned: false, applied: None });
                }
                Step::Disown(which) if !under.is_empty() => {
                    let which = which % under.len();
                    let one = &mut under[which];
                    if !std::mem::replace(&mut one.is_disowned, true) {
                        leases.disown(&mut one.begun);
                        kept.remove(&(one.session, one.inode));
                        if writers.get(&one.inode) == Some(&one.session) {
                            writers.remove(&one.inode);
                        }
                    }
                }
                Step::Apply(which) if !under.is_empty() => {
                    let which = which % under.len();
                    let one = &mut under[which];
                    if one.applied.is_none() {
                        let version = &mut versions[usize::try_from(one.inode).unwrap()];
                        *version += 1;
                        one.applied = Some(*version);
                        if !one.is_disowned {
                            // The session's own reply is in flight and wins by its log position.
                            kept.remove(&(one.session, one.inode));
                        }
                    }
                }
                Step::End(which) if !under.is_empty() => {
                    let which = which % under.len();
                    if under[which].applied.is_some() {
                        let one = under.swap_remove(which);
                        if one.is_disowned {
                            leases.end(&one.begun, false, now);
                            continue;
                        }
                        let version = one.applied.unwrap();
                        let newest = heard.entry((one.session, one.inode)).or_default();
                        let is_news = version >= *newest;
                        *newest = version.max(*newest);
                        let whose = (one.session, one.inode);
                        let file = InodeId(one.inode);
                        let leased = leases.end(&one.begun, true, now);
                        if leased && one.inode != 0 && leases.claim(SessionId(one.session), file).is_some() {
                            writers.insert(one.inode, one.session);
                        }
                        match leased {
                            true if is_news => kept.insert(whose, version),
                            // The reply evicts the cached version without being cached itself.
                            false if is_news => kept.remove(&whose),
                            _ => None,
                        };
                    }
                }
                Step::Disown(_) | Step::Apply(_) | Step::End(_) => {}
            }
            for (inode, writer) in &writers {
                let others = kept.keys().any(|(one, of)| of == inode && one != writer);
                prop_assert!(!others, "{inode} is written by {writer} and cached elsewhere");
            }
            for ((session, inode), version) in &kept {
                let mut own = under.iter().filter(|u| !u.is_disowned);
                let mine = own.any(|u| u.session == *session && u.inode == *inode);
                let newest = versions[usize::try_from(*inode).unwrap()];
                prop_assert!(mine || *version == newest, "{session} caches {version} of {newest}");
            }
        }
    }
}
