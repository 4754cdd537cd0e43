//! Tests minions and networks that are slow but alive.

mod network;
mod reads;
mod writes;
