//! Leases on many inodes at once: `walk` chooses those of an acquisition, and `grant` opens and leases them.

mod grant;
mod revalidate;
mod walk;

pub(super) use revalidate::existing;
