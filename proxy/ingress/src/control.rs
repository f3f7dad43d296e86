//! The control socket between proxy and ingress process: JSON after a 32-bit length, with attached listening sockets.
//!
//! The process greets with its identity, a string, and its sockets. Then each [`Request`] gets [`Counters`].
//! Invariant: the framing and the greeting never change, because they pass between releases.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::model::{Ports, Update};

/// The socket of the process in service. A process whose socket has neither this name nor the next drains and exits.
pub const CURRENT: &str = "control.sock";
/// The socket of a process that is starting.
pub const NEXT: &str = "next.sock";
/// Linux passes at most 253 descriptors in one message.
pub const PORTS_MAX: usize = 250;
/// The size at which the proxy rotates the access log.
pub const ACCESS_LOG_BYTES: u64 = 100 << 20;

/// Has one attached socket for each port, in their order, and then the access log if there is one.
#[derive(Serialize, Deserialize)]
pub struct Request {
    pub ports: Ports,
    pub update: Update,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Counters {
    /// Responses since the last request, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// Open connections of clients.
    pub connections: u32,
    /// Lines that the access log has lost since the last request.
    pub lines_dropped: u64,
}

/// What a value adds to a message.
pub fn encoded_bytes(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |it| it.len())
}

pub fn send(
    mut stream: &UnixStream,
    message: &impl Serialize,
    sockets: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let body = serde_json::to_vec(message)?;
    let length = u32::try_from(body.len())
        .map_err(io::Error::other)?
        .to_be_bytes();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PORTS_MAX + 1))];
    let mut attached = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() && !attached.push(SendAncillaryMessage::ScmRights(sockets)) {
        return Err(io::Error::other("too many sockets"));
    }
    let sent = rustix::io::retry_on_intr(|| {
        sendmsg(
            stream,
            &[IoSlice::new(&length)],
            &mut attached,
            SendFlags::NOSIGNAL,
        )
    })?;
    stream.write_all(&length[sent..])?;
    stream.write_all(&body)
}

/// Reads one message of at most `bytes_max` bytes.
pub fn receive<T: DeserializeOwned>(
    mut stream: &UnixStream,
    bytes_max: u32,
) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut length = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PORTS_MAX + 1))];
    let mut attached = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::io::retry_on_intr(|| {
        recvmsg(
            stream,
            &mut [IoSliceMut::new(&mut length)],
            &mut attached,
            RecvFlags::CMSG_CLOEXEC,
        )
    })?;
    let mut sockets = Vec::new();
    for message in attached.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            sockets.extend(descriptors);
        }
    }
    stream.read_exact(&mut length[received.bytes..])?;
    let length = u32::from_be_bytes(length);
    if length > bytes_max {
        return Err(io::Error::other("the message is too long"));
    }
    let mut body = vec![0; length as usize];
    stream.read_exact(&mut body)?;
    Ok((serde_json::from_slice(&body)?, sockets))
}
