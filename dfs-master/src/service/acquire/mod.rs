//! Acquisitions: `walk` chooses the inodes, and `grant` opens and leases them.

mod grant;
mod walk;
