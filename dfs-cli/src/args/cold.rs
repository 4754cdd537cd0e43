//! Arguments of `dfs cold`.

use super::master::Master;
use clap::{Args, Subcommand};
use dfs_host::settings::{mistaken_for_months, parse_duration};
use dfs_proto::service::{ColdAfter, ColdRule};

/// Subcommands of `dfs cold`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cold {
    /// Show the settings, the coded data and the progress
    Show(ColdShow),
    /// Set the time without a change after which a file's blocks are coded
    After(ColdAge),
    /// Let stripes survive fewer lost racks than copies do, so that they can be wider
    RackLosses(ColdRacks),
}

#[derive(Debug, Args)]
pub(crate) struct ColdShow {
    #[command(flatten)]
    pub(crate) master: Master,
    /// First wait until no block is due or being converted
    #[arg(long)]
    pub(crate) wait: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ColdAge {
    #[command(flatten)]
    pub(crate) master: Master,
    /// A time like 30d or 0s; `auto` for a week above 50 % full and an hour above 75 %; or `never`
    #[arg(value_parser = parse_age)]
    pub(crate) age: ColdAfter,
}

#[derive(Debug, Args)]
pub(crate) struct ColdRacks {
    #[command(flatten)]
    pub(crate) master: Master,
    /// The racks that may be lost at once, or `auto` for as many as copies survive
    #[arg(value_parser = parse_losses)]
    pub(crate) racks: Losses,
}

/// A number of losses, or `None` for the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Losses(pub(crate) Option<u32>);

fn parse_age(text: &str) -> Result<ColdAfter, String> {
    match text.trim().to_lowercase().as_str() {
        "auto" => Ok(ColdAfter::Auto),
        "never" => Ok(ColdAfter::Never),
        // A bare number would count as seconds, and code everything.
        bare if bare.parse::<f64>().is_ok_and(|number| number != 0.0) => {
            Err(format!("add a unit, as in {bare}d"))
        }
        _ if let Some(why) = mistaken_for_months(text, f64::MAX) => Err(why),
        _ => parse_duration(text)
            .map(ColdAfter::Age)
            .map_err(|error| format!("{error}; or write `auto` or `never`")),
    }
}

fn parse_losses(text: &str) -> Result<Losses, &'static str> {
    match text.trim() {
        "auto" => Ok(Losses(None)),
        number => number
            .parse()
            .map(|number| Losses(Some(number)))
            .map_err(|_| "write a whole number, or `auto`"),
    }
}

pub(super) fn parse_rule(text: &str) -> Result<ColdRule, &'static str> {
    match text.trim().to_lowercase().as_str() {
        "auto" => Ok(ColdRule::Auto),
        "now" => Ok(ColdRule::Now),
        "never" => Ok(ColdRule::Never),
        _ => Err(
            "write `never`, `now` or `auto`; `dfs cold after` sets an age for the whole cluster",
        ),
    }
}
