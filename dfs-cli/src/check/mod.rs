//! `dfs check`: an online fsck that verifies the master's tables and every replica, finds stray
//! replicas, and repairs faults.

mod asker;
mod blocks;
mod command;
mod judge;
mod losses;
mod minions;
mod permit;
mod repair;
mod report;
mod tables;

pub(crate) use command::run;
