//! Tests daemons and networks that are slow but alive, and reads that bypass the minion.

mod disk;
mod loans;
mod network;
mod reads;
mod root;
mod writes;
