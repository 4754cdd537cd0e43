//! The messages between a mount's supervisor and the process that holds its files in its absence.
//!
//! A message is one byte with a count, and that many open files. The store greets each link with the files
//! that it holds. Each message of the supervisor replaces them.

use crate::disk::{receive_file, send_file};
use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::net::UnixStream,
};

/// Sends one message.
pub fn send(mut link: &UnixStream, files: &[File]) -> io::Result<()> {
    link.write_all(&[u8::try_from(files.len()).map_err(io::Error::other)?])?;
    files.iter().try_for_each(|file| send_file(link, file))
}

/// Receives one message.
pub fn receive(mut link: &UnixStream) -> io::Result<Vec<File>> {
    let mut count = [0];
    link.read_exact(&mut count)?;
    (0..count[0])
        .map(|_| receive_file(link)?.ok_or(io::ErrorKind::UnexpectedEof.into()))
        .collect()
}
