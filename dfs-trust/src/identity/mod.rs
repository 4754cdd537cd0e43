//! An identity's name, key and certificates, and the folder that holds them.

pub(crate) mod certificate;
pub(crate) mod credentials;
pub(crate) mod key;
