//! Limited clients: one subtree (T5), read-only access and root squash.

mod activity;
mod behind;
mod border;
mod calls;
mod ids;
mod mounted;
mod site;
