//! Limited clients: one subtree (T5), read-only access and root squash.

mod border;
mod calls;
mod mounted;
mod site;
