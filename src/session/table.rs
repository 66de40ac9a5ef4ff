//! The client table of one shard, with the lists that schedule clients for flushing and execution.
//!
//! Invariants
//! - Clients are looked up by socket index and generation, so a stale ID never finds a newer client.
//! - A client is taken out of the table while its command runs.
//! - A client appears at most once in the flush list (`Output::queued`).

use super::client::{Client, Connection, PauseReason};
use super::limits::{KEEP_BUFFER_BYTES, SPARE_BUFFERS, SWEEPS_PER_FULL_PASS};
use crate::acl::Users;
use crate::base::shrinking::Shrink;
use crate::base::swarm::threshold;
use crate::base::transit::capacity_of;
use crate::resp::Out;
use crate::runtime::SocketId;

#[derive(Default)]
pub(crate) struct ClientTable {
    /// The connections, indexed by socket index.
    connections: Vec<Option<Box<Connection>>>,
    /// The clients to flush or check at the end of the tick.
    to_flush: Vec<SocketId>,
    /// The clients that resume processing input in the next tick.
    runnable: Vec<SocketId>,
    /// The clients whose earlier commands have just been answered, and that continue their pipelines in this tick.
    continuing: Vec<SocketId>,
    /// The clients waiting for space in the outbox to another shard.
    throttled: Vec<SocketId>,
    /// The index in `connections` at which the next periodic check of clients starts.
    sweep_from: usize,
    /// The index in `connections` at which the next estimate of client loads starts.
    weigh_from: usize,
    spare_outputs: Vec<Out>,
}

impl ClientTable {
    #[inline]
    pub(crate) fn insert(&mut self, connection: Box<Connection>) {
        let index = connection.client.socket.index as usize;
        if self.connections.len() <= index {
            self.connections.resize_with(index + 1, || None);
        }
        self.connections[index] = Some(connection);
    }

    #[inline]
    pub(crate) fn remove(&mut self, socket: SocketId) -> Option<Box<Connection>> {
        self.connections.get_mut(socket.index as usize)?.take_if(|connection| connection.client.socket == socket)
    }

    #[inline]
    pub(crate) fn get(&self, socket: SocketId) -> Option<&Client> {
        let connection = self.connections.get(socket.index as usize)?.as_deref()?;
        (connection.client.socket == socket).then_some(&connection.client)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, socket: SocketId) -> Option<&mut Connection> {
        find(&mut self.connections, socket)
    }

    /// Runs `f` with mutable access to both a client and the table. Returns `None` if the client is gone.
    #[inline]
    pub(crate) fn with_client<R>(
        &mut self,
        socket: SocketId,
        f: impl FnOnce(&mut ClientTable, &mut Client) -> R,
    ) -> Option<R> {
        let mut connection = self.remove(socket)?;
        let result = f(self, &mut connection.client);
        self.insert(connection);
        Some(result)
    }

    /// Iterates over all connections except the session of a primary's stream.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Connection> {
        let connections = self.connections.iter().flatten().map(|connection| &**connection);
        connections.filter(|connection| !connection.client.session.modes.from_primary)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        let connections = self.connections.iter_mut().flatten().map(|connection| &mut **connection);
        connections.filter(|connection| !connection.client.session.modes.from_primary)
    }

    /// Iterates over a sample of about one in `stride` clients.
    pub(crate) fn sample(&self, stride: usize) -> impl Iterator<Item = &Connection> {
        self.connections.iter().flatten().step_by(stride).map(|connection| &**connection)
    }

    /// Refreshes every session's user after an ACL change.
    pub(crate) fn update_users(&mut self, users: &Users) {
        for connection in self.connections.iter_mut().flatten() {
            connection.client.session.update_user(users);
        }
    }

    /// Iterates over the next fraction of the clients for periodic checks. [`SWEEPS_PER_FULL_PASS`] calls cover the
    /// whole table.
    pub(crate) fn sweep(&mut self) -> impl Iterator<Item = &mut Connection> {
        let limit = self.connections.len().div_ceil(SWEEPS_PER_FULL_PASS);
        next_part(&mut self.connections, &mut self.sweep_from, limit)
    }

    /// Iterates over up to `limit` clients, continuing after those of the previous call.
    pub(crate) fn next_for_load_estimate(&mut self, limit: usize) -> impl Iterator<Item = &mut Connection> {
        next_part(&mut self.connections, &mut self.weigh_from, limit)
    }

    /// Frees the room of clients that have left. Part of housekeeping.
    pub(crate) fn shrink(&mut self) {
        let len = self.connections.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        self.connections.truncate(len);
        self.connections.shrink_if_sparse();
        self.to_flush.shrink_if_sparse();
        self.continuing.shrink_if_sparse();
    }

    // Scheduling

    /// Schedules the client to be flushed or checked at the end of the tick.
    #[inline]
    pub(crate) fn mark_for_flush(&mut self, client: &mut Client) {
        if !client.output.queued {
            client.output.queued = true;
            self.to_flush.push(client.socket);
        }
    }

    /// Schedules a flush for a client that is currently in the table.
    pub(crate) fn mark_socket_for_flush(&mut self, socket: SocketId) {
        if let Some(connection) = self.get_mut(socket)
            && !std::mem::replace(&mut connection.client.output.queued, true)
        {
            self.to_flush.push(socket);
        }
    }

    /// Adds clients to the flush list. [`Client::push`] must already have set their `queued` flag.
    pub(crate) fn flush_later(&mut self, sockets: impl IntoIterator<Item = SocketId>) {
        self.to_flush.extend(sockets);
    }

    /// Returns the number of clients in the flush list.
    pub(crate) fn flush_count(&self) -> usize {
        self.to_flush.len()
    }

    /// Returns the ID of the first client in the flush list.
    pub(crate) fn first_to_flush(&self) -> Option<u64> {
        self.get(*self.to_flush.first()?).map(|client| client.id)
    }

    /// Takes the flush list. Pass it back to [`ClientTable::end_flush`] so that its allocation is reused.
    #[inline]
    pub(crate) fn begin_flush(&mut self) -> Vec<SocketId> {
        std::mem::take(&mut self.to_flush)
    }

    #[inline]
    pub(crate) fn end_flush(&mut self, mut list: Vec<SocketId>) {
        list.clear();
        // Clients scheduled during the flush are handled in the next tick.
        list.append(&mut self.to_flush);
        self.to_flush = list;
    }

    /// Schedules the client to resume processing input in the next tick.
    pub(crate) fn schedule(&mut self, socket: SocketId) {
        self.runnable.push(socket);
    }

    pub(crate) fn has_runnable(&self) -> bool {
        !self.runnable.is_empty() || !self.continuing.is_empty()
    }

    /// Schedules the client to resume processing input before the replies of this tick are sent.
    pub(super) fn continue_pipeline(&mut self, socket: SocketId) {
        self.continuing.push(socket);
    }

    #[inline]
    pub(crate) fn next_continuing(&mut self) -> Option<SocketId> {
        self.continuing.pop()
    }

    pub(crate) fn take_runnable(&mut self) -> Vec<SocketId> {
        std::mem::take(&mut self.runnable)
    }

    /// Pauses the client until the outbox to another shard has space.
    pub(crate) fn throttle(&mut self, client: &mut Client) {
        client.paused_by.add(PauseReason::OUTBOX);
        self.throttled.push(client.socket);
    }

    pub(crate) fn has_throttled(&self) -> bool {
        !self.throttled.is_empty()
    }

    pub(crate) fn take_throttled(&mut self) -> Vec<SocketId> {
        std::mem::take(&mut self.throttled)
    }

    // Output buffers

    /// Gives the client a recycled output buffer if it has none.
    #[inline]
    pub(crate) fn ensure_output_buffer(&mut self, client: &mut Client) {
        assign_spare_buffer(&mut self.spare_outputs, client);
    }

    /// Looks up a client for writing, and gives it a recycled output buffer if it has none.
    #[inline]
    pub(crate) fn get_for_writing(&mut self, socket: SocketId) -> Option<&mut Client> {
        let client = &mut find(&mut self.connections, socket)?.client;
        assign_spare_buffer(&mut self.spare_outputs, client);
        Some(client)
    }

    /// Calls `write` to append to the client's output, after any replies that are pending on other shards.
    #[inline(always)]
    pub(crate) fn write(&mut self, client: &mut Client, write: impl FnOnce(&mut Out)) {
        if client.output.replies.is_empty() {
            self.ensure_output_buffer(client);
            write(&mut client.output.ready);
        } else {
            client.output.replies.stash(write);
        }
        self.mark_for_flush(client);
    }

    /// Returns an empty buffer, recycled if possible.
    pub(crate) fn take_buffer(&mut self) -> Out {
        self.spare_outputs.pop().unwrap_or_default()
    }

    /// Keeps an output buffer for reuse.
    #[inline]
    pub(crate) fn recycle(&mut self, mut buffer: Out) {
        let bytes = buffer.buf.capacity().max(capacity_of(&buffer.attached));
        if self.spare_outputs.len() < SPARE_BUFFERS && bytes <= threshold!(KEEP_BUFFER_BYTES) {
            buffer.clear();
            self.spare_outputs.push(buffer);
        }
    }

    /// Frees half of the spare buffers.
    pub(crate) fn trim_spare_buffers(&mut self) {
        self.spare_outputs.truncate(self.spare_outputs.len() / 2);
    }
}

fn next_part<'a>(
    connections: &'a mut [Option<Box<Connection>>],
    cursor: &mut usize,
    limit: usize,
) -> impl Iterator<Item = &'a mut Connection> {
    let from = if *cursor < connections.len() { *cursor } else { 0 };
    *cursor = (from + limit).min(connections.len());
    connections[from..*cursor].iter_mut().flatten().map(|connection| &mut **connection)
}

#[inline]
fn find(connections: &mut [Option<Box<Connection>>], socket: SocketId) -> Option<&mut Connection> {
    connections.get_mut(socket.index as usize)?.as_deref_mut().filter(|connection| connection.client.socket == socket)
}

#[inline]
fn assign_spare_buffer(spare: &mut Vec<Out>, client: &mut Client) {
    if client.output.ready.buf.capacity() == 0
        && client.output.ready.is_empty()
        && let Some(spare) = spare.pop()
    {
        client.output.ready = spare;
    }
}
