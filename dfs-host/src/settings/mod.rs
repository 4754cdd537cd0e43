//! Settings: one clap struct for each program, filled from flags, environment and a TOML file.

mod error;
mod file;
pub mod identity;
#[cfg(feature = "programs")]
mod load;
pub mod paths;
#[cfg(feature = "programs")]
mod report;
mod units;
mod values;

pub use error::{SettingsError, WRONG};
pub use file::{SettingsFile, read_text};
#[cfg(feature = "programs")]
pub use load::{
    AS_OPTIONS, Pinned, in_option, load, load_pinned, try_load, try_load_text, with_variables,
};
#[cfg(feature = "programs")]
pub use report::{Finding, Warnings};
pub use units::{
    UnitError, mistaken_for_bits, mistaken_for_months, parse_bytes, parse_duration, parse_rate,
    show_bytes,
};
pub use values::{
    parse_address, parse_interval, parse_listen, parse_long_period, parse_master, parse_name,
    parse_path, parse_period, parse_socket, parse_timeout,
};
