//! Tests coherence, locking and quotas across several mounts.

mod atimes;
mod behind;
mod bytes;
mod calls;
mod checker;
mod coherence;
mod colleagues;
mod contention;
mod fenced;
mod handoff;
mod handover;
mod killed;
mod locks;
mod moves;
mod outages;
mod programs;
mod quotas;
mod sharing;
mod syncs;
