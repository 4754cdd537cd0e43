//! Runs blocking work on dedicated threads, or as runtime tasks under simulation.
//!
//! A simulation has one thread and virtual time. Running the work as tasks keeps a seed
//! reproducible, and stops the work when its simulated host dies. The simulating thread calls
//! [`simulate`] once; everything started on it checks [`simulated`].

use std::{
    cell::Cell,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::Thread,
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// Returns the simulated latency of the next disk call.
pub type Latency = fn() -> Duration;

thread_local! {
    static SIMULATION: Cell<Option<Latency>> = const { Cell::new(None) };
}

/// Puts this thread into simulation mode: blocking work runs as a task, delayed by `latency`.
pub fn simulate(latency: Latency) {
    SIMULATION.set(Some(latency));
}

/// Returns the latency of blocking work if this thread is in simulation mode.
pub fn simulated() -> Option<Latency> {
    SIMULATION.get()
}

/// Runs blocking `work` without stalling the runtime. Fails if the work panics.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    match simulated() {
        Some(latency) => {
            tokio::time::sleep(latency()).await;
            Ok(work())
        }
        None => Ok(tokio::task::spawn_blocking(work).await?),
    }
}

/// Starts blocking `work` in the background. The work must end by itself.
pub fn start(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    match simulated() {
        Some(latency) => {
            tokio::spawn(async move {
                tokio::time::sleep(latency()).await;
                work();
            });
            Ok(())
        }
        None => {
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(work).map(drop)
        }
    }
}

/// The action of a [`Stepper`] after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rest {
    /// Runs the next step immediately.
    Not,
    /// Sleeps until woken, for at most this long.
    For(Duration),
    /// Exits the loop.
    Done,
}

/// A background loop that runs blocking steps in sequence, and sleeps between them until woken.
pub struct Stepper {
    wakeup: Arc<Wakeup>,
    ended: watch::Receiver<()>,
}

struct Wakeup {
    pending: AtomicBool,
    /// The thread to wake; unset under simulation.
    thread: OnceLock<Thread>,
    task: Notify,
}

impl Stepper {
    /// Starts the loop. The argument of `step` is true if the preceding sleep timed out. A wake-up
    /// ends the current sleep or, during a step, the next one.
    pub fn start(
        name: &str,
        mut step: impl FnMut(bool) -> Rest + Send + 'static,
    ) -> io::Result<Stepper> {
        let wakeup = Arc::new(Wakeup {
            pending: AtomicBool::new(false),
            thread: OnceLock::new(),
            task: Notify::new(),
        });
        // The sender is dropped after the last step, even on a panic.
        let (end, ended) = watch::channel(());
        let listening = Arc::clone(&wakeup);
        if let Some(latency) = simulated() {
            tokio::spawn(async move {
                let _end = end;
                let mut rested = false;
                loop {
                    tokio::time::sleep(latency()).await;
                    rested = match step(rested) {
                        Rest::Not => false,
                        Rest::For(limit) => {
                            let ring = listening.task.notified();
                            tokio::time::timeout(limit, ring).await.is_err()
                        }
                        Rest::Done => return,
                    };
                }
            });
        } else {
            let thread = std::thread::Builder::new().name(name.to_owned());
            let thread = thread.spawn(move || {
                let _end = end;
                let mut rested = false;
                loop {
                    rested = match step(rested) {
                        Rest::Not => false,
                        Rest::For(limit) => listening.rest(limit),
                        Rest::Done => return,
                    };
                }
            })?;
            // Set before the stepper is returned, so every wake-up finds the thread.
            let _ = wakeup.thread.set(thread.thread().clone());
        }
        Ok(Stepper { wakeup, ended })
    }

    /// Wakes the loop.
    pub fn ring(&self) {
        self.wakeup.pending.store(true, Ordering::Release);
        match self.wakeup.thread.get() {
            Some(thread) => thread.unpark(),
            None => self.wakeup.task.notify_one(),
        }
    }

    /// Waits until the last step has finished.
    pub async fn ended(&self) {
        // The sender never sends; dropping it signals the end.
        let _ = self.ended.clone().changed().await;
    }
}

impl Wakeup {
    /// Sleeps until woken. Returns true if `limit` elapsed first.
    fn rest(&self, limit: Duration) -> bool {
        let begun = Instant::now();
        while !self.pending.swap(false, Ordering::Acquire) {
            let Some(left) = limit.checked_sub(begun.elapsed()) else {
                return true;
            };
            std::thread::park_timeout(left);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_stepper_sleeps_until_woken_or_timed_out() {
        let (sender, receiver) = mpsc::sync_channel(0);
        let mut steps = 0;
        let stepper = Stepper::start("test", move |rested| {
            steps += 1;
            sender.send((steps, rested)).expect("received");
            match steps {
                1 => Rest::Not,
                2 | 3 => Rest::For(Duration::from_secs(3600)),
                4 => Rest::For(Duration::from_millis(1)),
                _ => Rest::Done,
            }
        });
        let stepper = stepper.expect("a thread");
        assert_eq!(receiver.recv(), Ok((1, false)));
        assert_eq!(receiver.recv(), Ok((2, false)));
        stepper.ring();
        assert_eq!(receiver.recv(), Ok((3, false)));
        stepper.ring();
        assert_eq!(receiver.recv(), Ok((4, false)));
        assert_eq!(receiver.recv(), Ok((5, true)));
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime").block_on(stepper.ended());
        assert!(receiver.recv().is_err(), "it ended");
    }

    #[test]
    fn a_wakeup_during_a_step_ends_the_next_sleep() {
        let (sender, receiver) = mpsc::sync_channel(0);
        let (go, gate) = mpsc::sync_channel::<()>(0);
        let stepper = Stepper::start("test", move |rested| {
            gate.recv().expect("let go");
            sender.send(rested).expect("received");
            Rest::For(Duration::from_secs(3600))
        });
        let stepper = stepper.expect("a thread");
        stepper.ring();
        go.send(()).expect("waits");
        assert_eq!(receiver.recv(), Ok(false));
        // Without the wake-up, the stepper would sleep for an hour.
        go.send(()).expect("waits");
        assert_eq!(receiver.recv(), Ok(false));
    }
}
