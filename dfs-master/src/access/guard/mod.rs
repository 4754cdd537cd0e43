//! Authorizes every request before a service of the master sees it (T2, T3, T11).
//!
//! `link` lists the roles that may make each call, and checks a link's caller. One file for each service adds
//! the checks that depend on a call's arguments. A refusal is an ordinary reply with a typed error, so the
//! caller neither retries nor reconnects.

mod admin;
mod control;
mod link;
mod master;

pub(crate) use link::{Guard, Guards};
