//! The clients of one core, and whose turn is when.
//!
//! Invariants
//! - a client is found by its socket's index and generation, so never in the place of one that has gone
//! - the client whose command is running is taken out of the table for that time
//! - a client is at most once among those to be flushed (`Output::queued`)

use super::client::{Client, Connection, PauseReason};
use super::limits::{KEEP_BUFFER_BYTES, SPARE_BUFFERS, SWEEP_PARTS};
use crate::acl::Users;
use crate::resp::Out;
use crate::runtime::SocketId;

#[derive(Default)]
pub struct ClientTable {
    /// By the index of their sockets.
    connections: Vec<Option<Box<Connection>>>,
    /// Those that have something to send, or have to be looked at, at the end of the tick.
    to_flush: Vec<SocketId>,
    /// Those that go on with their input in the next tick.
    runnable: Vec<SocketId>,
    /// Those that wait for room on the way to another core.
    throttled: Vec<SocketId>,
    /// Where the next sweep begins.
    sweep_from: usize,
    /// Where the next round of placement begins.
    weigh_from: usize,
    spare_outputs: Vec<Out>,
}

impl ClientTable {
    #[inline]
    pub fn insert(&mut self, connection: Box<Connection>) {
        let index = connection.client.socket.index as usize;
        if self.connections.len() <= index {
            self.connections.resize_with(index + 1, || None);
        }
        self.connections[index] = Some(connection);
    }

    #[inline]
    pub fn remove(&mut self, socket: SocketId) -> Option<Box<Connection>> {
        self.connections.get_mut(socket.index as usize)?.take_if(|connection| connection.client.socket == socket)
    }

    #[inline]
    pub fn get(&self, socket: SocketId) -> Option<&Client> {
        let connection = self.connections.get(socket.index as usize)?.as_deref()?;
        (connection.client.socket == socket).then_some(&connection.client)
    }

    #[inline]
    pub fn get_mut(&mut self, socket: SocketId) -> Option<&mut Connection> {
        find(&mut self.connections, socket)
    }

    /// All but the session of a primary's stream.
    pub fn iter(&self) -> impl Iterator<Item = &Connection> {
        let connections = self.connections.iter().flatten().map(|connection| &**connection);
        connections.filter(|connection| !connection.client.session.modes.applies)
    }

    /// A sample of about one client in `stride`.
    pub fn every(&self, stride: usize) -> impl Iterator<Item = &Connection> {
        self.connections.iter().flatten().step_by(stride).map(|connection| &**connection)
    }

    /// Lets every session follow a change of users.
    pub fn update_users(&mut self, users: &Users) {
        for connection in self.connections.iter_mut().flatten() {
            connection.client.session.update_user(users);
        }
    }

    /// The next of [`SWEEP_PARTS`] parts of all clients.
    pub fn sweep(&mut self) -> impl Iterator<Item = &mut Connection> {
        let most = self.connections.len().div_ceil(SWEEP_PARTS);
        next_part(&mut self.connections, &mut self.sweep_from, most)
    }

    /// Up to `most` clients, behind those of the last call.
    pub fn next_to_weigh(&mut self, most: usize) -> impl Iterator<Item = &mut Connection> {
        next_part(&mut self.connections, &mut self.weigh_from, most)
    }

    // Turns

    /// The client has something to send, or has to be looked at, at the end of the tick.
    #[inline]
    pub fn touch(&mut self, client: &mut Client) {
        if !client.output.queued {
            client.output.queued = true;
            self.to_flush.push(client.socket);
        }
    }

    /// The same for a client that is in the table.
    pub fn touch_socket(&mut self, socket: SocketId) {
        if let Some(connection) = self.get_mut(socket)
            && !std::mem::replace(&mut connection.client.output.queued, true)
        {
            self.to_flush.push(socket);
        }
    }

    /// The same for clients that [`Client::push`] has marked already.
    pub fn flush_later(&mut self, sockets: impl IntoIterator<Item = SocketId>) {
        self.to_flush.extend(sockets);
    }

    /// Those to be flushed now. The list goes back to [`ClientTable::end_flush`], for its memory.
    #[inline]
    pub fn begin_flush(&mut self) -> Vec<SocketId> {
        std::mem::take(&mut self.to_flush)
    }

    #[inline]
    pub fn end_flush(&mut self, mut list: Vec<SocketId>) {
        list.clear();
        // Those touched meanwhile belong to the next tick.
        list.append(&mut self.to_flush);
        self.to_flush = list;
    }

    /// The client goes on with its input in the next tick.
    pub fn schedule(&mut self, socket: SocketId) {
        self.runnable.push(socket);
    }

    pub fn has_runnable(&self) -> bool {
        !self.runnable.is_empty()
    }

    pub fn take_runnable(&mut self) -> Vec<SocketId> {
        std::mem::take(&mut self.runnable)
    }

    /// The client waits for room on the way to another core.
    pub fn throttle(&mut self, client: &mut Client) {
        client.paused_by.add(PauseReason::OUTBOX);
        self.throttled.push(client.socket);
    }

    pub fn has_throttled(&self) -> bool {
        !self.throttled.is_empty()
    }

    pub fn take_throttled(&mut self) -> Vec<SocketId> {
        std::mem::take(&mut self.throttled)
    }

    // Output buffers

    /// Gives a client without an output buffer a used one.
    #[inline]
    pub fn ready_output(&mut self, client: &mut Client) {
        provide(&mut self.spare_outputs, client);
    }

    /// A client that is about to be written to.
    #[inline]
    pub fn with_output(&mut self, socket: SocketId) -> Option<&mut Client> {
        let client = &mut find(&mut self.connections, socket)?.client;
        provide(&mut self.spare_outputs, client);
        Some(client)
    }

    /// Lets `write` append to a client's output, behind the replies that other cores still owe it.
    #[inline(always)]
    pub fn write(&mut self, client: &mut Client, write: impl FnOnce(&mut Out)) {
        if client.output.replies.is_empty() {
            self.ready_output(client);
            write(&mut client.output.ready);
        } else {
            client.output.replies.stash(write);
        }
        self.touch(client);
    }

    /// An empty buffer, a used one if there is one.
    pub fn take_buffer(&mut self) -> Out {
        self.spare_outputs.pop().unwrap_or_default()
    }

    /// Keeps a buffer for the next client that needs one. Not if eviction made it grow: kept, it would count against `maxmemory` from now on.
    pub fn recycle(&mut self, mut buffer: Out) {
        let is_wanted = self.spare_outputs.len() < SPARE_BUFFERS && buffer.uncounted.is_empty();
        if is_wanted && buffer.buf.capacity() <= KEEP_BUFFER_BYTES {
            buffer.clear();
            self.spare_outputs.push(buffer);
        }
    }

    /// Frees half of the kept buffers.
    pub fn shed(&mut self) {
        self.spare_outputs.truncate(self.spare_outputs.len() / 2);
    }
}

fn next_part<'a>(
    connections: &'a mut [Option<Box<Connection>>],
    cursor: &mut usize,
    most: usize,
) -> impl Iterator<Item = &'a mut Connection> {
    let from = if *cursor < connections.len() { *cursor } else { 0 };
    *cursor = (from + most).min(connections.len());
    connections[from..*cursor].iter_mut().flatten().map(|connection| &mut **connection)
}

#[inline]
fn find(connections: &mut [Option<Box<Connection>>], socket: SocketId) -> Option<&mut Connection> {
    connections.get_mut(socket.index as usize)?.as_deref_mut().filter(|connection| connection.client.socket == socket)
}

#[inline]
fn provide(spare: &mut Vec<Out>, client: &mut Client) {
    if client.output.ready.buf.capacity() == 0
        && let Some(spare) = spare.pop()
    {
        client.output.ready = spare;
    }
}
