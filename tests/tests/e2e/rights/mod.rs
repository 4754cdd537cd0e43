//! Tests access control lists, extended attributes and file handles.

mod acls;
mod handles;
mod shared_acls;
mod xattrs;
