//! The table of an executor's open sockets and listeners, used by both drivers.

use std::os::fd::{IntoRawFd, OwnedFd, RawFd};

use slab::Slab;

use super::{SharedListeners, SocketId};
use crate::base::shrinking::Shrink;
use crate::runtime::descriptor;
use crate::runtime::socket::Socket;

/// Socket generations have 24 bits, so that they fit into the user data that [`tag`] builds.
const GENERATION_MASK: u32 = 0x00ff_ffff;

impl SocketId {
    /// Returns how many sockets the executor adds after this one, up to the next with `generation`.
    pub(crate) fn generations_until(self, generation: u32) -> u32 {
        generation.wrapping_sub(self.generation) & GENERATION_MASK
    }
}

/// Builds the user data that the kernel returns with an event: a kind in the top byte, and a socket ID below it.
pub(super) fn tag(what: u8, id: SocketId) -> u64 {
    u64::from(what) << 56 | u64::from(id.generation & GENERATION_MASK) << 32 | u64::from(id.index)
}

/// Splits a [`tag`] into its kind and socket ID.
pub(super) fn untag(tag: u64) -> (u8, SocketId) {
    ((tag >> 56) as u8, SocketId { index: tag as u32, generation: (tag >> 32) as u32 & GENERATION_MASK })
}

/// A listening descriptor.
pub(super) struct Listener {
    pub token: u32,
    /// The listening descriptor, or `None` after it was closed. The table entry is kept until the kernel has finished
    /// the accept operation.
    pub fd: Option<OwnedFd>,
}

#[derive(Default)]
pub(super) struct SocketTable {
    sockets: Slab<Socket>,
    next_generation: u32,
    pub listeners: Slab<Listener>,
    pub shared_listeners: SharedListeners,
    /// Whether the executor is shutting down and has stopped receiving.
    pub is_shutting_down: bool,
}

impl Drop for SocketTable {
    fn drop(&mut self) {
        self.shared_listeners.lock().clear();
    }
}

impl SocketTable {
    pub(super) fn add(&mut self, fd: OwnedFd) -> SocketId {
        self.insert(fd.into_raw_fd())
    }

    /// Adds a socket that gets its descriptor later.
    pub(super) fn add_unconnected(&mut self) -> SocketId {
        self.insert(-1)
    }

    fn insert(&mut self, fd: RawFd) -> SocketId {
        self.next_generation = (self.next_generation + 1) & GENERATION_MASK;
        let generation = self.next_generation;
        let index = self.sockets.insert(Socket::new(fd, generation)) as u32;
        SocketId { index, generation }
    }

    /// Adds a placeholder without a connection.
    pub(super) fn reserve(&mut self) -> SocketId {
        let index = self.sockets.insert(Socket::closed()) as u32;
        SocketId { index, generation: 0 }
    }

    #[inline]
    pub(super) fn socket(&mut self, id: SocketId) -> Option<&mut Socket> {
        self.sockets.get_mut(id.index as usize).filter(|socket| socket.generation == id.generation)
    }

    pub(super) fn sockets(&self) -> impl ExactSizeIterator<Item = &Socket> {
        self.sockets.iter().map(|(_, socket)| socket)
    }

    /// Returns whether the socket exists and is not closing.
    pub(super) fn is_open(&mut self, id: SocketId) -> bool {
        self.socket(id).is_some_and(|socket| !socket.closing)
    }

    /// Removes a socket. The caller becomes the owner of its descriptor.
    pub(super) fn remove(&mut self, id: SocketId) -> Socket {
        self.sockets.remove(id.index as usize)
    }

    pub(super) fn shrink(&mut self) {
        self.sockets.shrink_if_sparse();
    }

    /// Shuts down all connections.
    pub(super) fn hang_up(&mut self) {
        for (_, socket) in &mut self.sockets {
            socket.close_transport();
            descriptor::announce_close(socket.fd);
        }
    }

    /// Returns whether a send is in flight or the kernel still holds a listener.
    pub(super) fn is_busy(&self) -> bool {
        !self.listeners.is_empty() || self.sockets.iter().any(|(_, socket)| socket.sending.is_some())
    }
}
