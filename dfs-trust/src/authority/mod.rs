//! The authority: the key of the file system's CA, and the secret behind block keys and receipts.

pub(crate) mod ca;
pub(crate) mod derive;
mod store;
#[cfg(test)]
mod tests;
