//! Tests the waits of a recall, without a kernel.

use super::*;

/// No thread serves the queue, as if the kernel had locked the directory.
#[tokio::test(start_paused = true)]
async fn a_recall_stops_waiting_for_a_directory_that_becomes_held() {
    let (invalidator, directory) = (Invalidator::default(), InodeId(7));
    let place = (directory, Name::new(b"name").expect("a name"));
    let began = Instant::now();
    invalidator.forget(Vec::new(), vec![place.clone()]).await;
    assert!(began.elapsed() >= NAME_WAIT);
    let (began, mut recall) = (Instant::now(), invalidator.forget(Vec::new(), vec![place]));
    assert!(futures::poll!(&mut recall).is_pending());
    let _held = invalidator.holds(vec![directory]);
    recall.await;
    assert!(began.elapsed() <= HELD_POLL * 2);
}

/// The thread of the test stands for one that an overloaded machine hardly runs.
#[tokio::test(start_paused = true)]
async fn a_recall_waits_for_a_slow_thread() {
    let invalidator = Invalidator::default();
    let place = (InodeId(7), Name::new(b"name").expect("a name"));
    let mut recall = invalidator.forget(Vec::new(), vec![place]);
    assert!(futures::poll!(&mut recall).is_pending());
    let names = invalidator.shared.work.lock().names.pop_front();
    let names = names.expect("is queued");
    names.sender.begin();
    assert!(timeout(NAME_WAIT * 3, &mut recall).await.is_err());
    names.done.send(()).expect("is awaited");
    recall.await;
}
