//! The authority: the key of the file system's CA, and the secret behind block keys and receipts.

pub(crate) mod ca;
pub(crate) mod derive;
pub(crate) mod profile;
mod store;
#[cfg(test)]
mod tests;
