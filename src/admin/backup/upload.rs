//! Sends keys to the primaries that have their slots, in batches of RESTORE commands.
//!
//! RESTORE leaves an existing key alone, so any command can be repeated after a failover or a move of slots.

use std::collections::HashMap;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::Path;

use super::capacity::Need;
use super::catalog::stored;
use super::download::failure_of;
use super::primaries::{Deployment, Node};
use super::scan::{self, CHUNK_BYTES, Head, Key};
use crate::admin::client::{Client, at, is_closed, is_final, refusal, retry};
use crate::rdb::crc::Crc64;
use crate::resp::reply::Reply;

/// The limits of the commands in flight, over all primaries.
const BATCH_KEYS: usize = 1024;
const BATCH_BYTES: usize = 1 << 20;
/// A payload has a type, a version and a checksum beside its value.
pub(super) const PAYLOAD_OVERHEAD_BYTES: u64 = 11;

struct Link {
    node: Node,
    client: Client,
    database: u64,
}

impl Link {
    fn select(&mut self, database: u64) -> io::Result<()> {
        if std::mem::replace(&mut self.database, database) != database {
            stored(self.client.request(&["SELECT", &database.to_string()])?)?;
        }
        Ok(())
    }
}

/// A command that no primary has confirmed.
struct Pending {
    slot: u16,
    /// The place of the key's name in the batch, for errors.
    name: Range<usize>,
    kind: u8,
    need: Need,
    /// The command's place in the batch.
    bytes: Range<usize>,
    is_stored: bool,
}

/// By the name of each primary, the memory for the keys that it did not have yet.
pub(super) type Needs = HashMap<String, Need>;

impl Pending {
    fn confirm(&mut self, reply: Reply, batch: &[u8], node: &Node, needs: &mut Needs) -> io::Result<()> {
        if !self.need.is_zero() && !matches!(reply, Reply::Error(_)) {
            needs.entry(node.name.clone()).or_default().add(self.need);
        }
        let name = &batch[self.name.clone()];
        stored(reply).map_err(|error| match is_final(&error) {
            true => at(format!("{} does not accept {}", node.name, scan::label(name, self.kind)), error),
            false => at(&node.name, error),
        })?;
        self.is_stored = true;
        Ok(())
    }
}

pub(super) struct Upload<'a> {
    deployment: &'a mut Deployment,
    /// Empty after any error.
    links: Vec<Link>,
    database: u64,
    batch: Vec<u8>,
    pending: Vec<Pending>,
    needs: Needs,
}

fn no_owner() -> io::Error {
    io::Error::other("some slots are moving or have no primary")
}

impl Upload<'_> {
    pub(super) fn new(deployment: &mut Deployment) -> Upload<'_> {
        Upload {
            deployment,
            links: Vec::new(),
            database: 0,
            batch: Vec::new(),
            pending: Vec::new(),
            needs: Needs::new(),
        }
    }

    /// Adds a key of the file at `path`.
    pub(super) fn add(&mut self, key: &Key<'_>, path: &Path, need: Need) -> io::Result<()> {
        if key.head.database != self.database || self.pending.len() >= BATCH_KEYS || self.batch.len() >= BATCH_BYTES {
            self.flush()?;
            self.database = key.head.database;
        }
        self.batch.extend_from_slice(key.name);
        let start = self.batch.len();
        let mut command = Pending {
            slot: key.slot(),
            name: start - key.name.len()..start,
            kind: key.head.kind,
            need,
            bytes: start..start,
            is_stored: false,
        };
        let Some(value) = key.value.filter(|value| value.len() < BATCH_BYTES) else {
            return self.with_links(|upload| upload.send_large(key, path, &mut command));
        };
        write_restore(&mut self.batch, key, value)?;
        command.bytes.end = self.batch.len();
        self.pending.push(command);
        Ok(())
    }

    /// Returns once the primaries have confirmed all keys.
    pub(super) fn finish(mut self) -> io::Result<Needs> {
        self.flush()?;
        Ok(self.needs)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.with_links(Upload::send_batch)?;
        self.pending.clear();
        self.batch.clear();
        Ok(())
    }

    fn with_links(&mut self, mut work: impl FnMut(&mut Self) -> io::Result<()>) -> io::Result<()> {
        retry(self.deployment.wait, || {
            if self.links.is_empty() {
                let link = |node: Node| Ok(Link { client: node.connect()?, node, database: 0 });
                self.links = self.deployment.survey()?.into_iter().map(link).collect::<io::Result<_>>()?;
            }
            let selected = self.links.iter_mut().try_for_each(|link| link.select(self.database));
            selected.and_then(|()| work(self)).inspect_err(|_| self.links.clear())
        })
    }

    fn send_batch(&mut self) -> io::Result<()> {
        self.pending.retain(|command| !command.is_stored);
        for Link { node, client, .. } in &mut self.links {
            let mut request = Vec::new();
            let own = self.pending.iter().filter(|command| node.slots.contains(command.slot));
            own.for_each(|command| request.extend_from_slice(&self.batch[command.bytes.clone()]));
            client.write_all(&request).map_err(|error| at(&node.name, error))?;
        }
        let mut failure = no_owner();
        for Link { node, client, .. } in &mut self.links {
            for command in self.pending.iter_mut().filter(|command| node.slots.contains(command.slot)) {
                let reply = client.reply().map_err(|error| at(&node.name, error))?;
                match command.confirm(reply, &self.batch, node, &mut self.needs) {
                    Ok(()) => {}
                    Err(error) if is_final(&error) => return Err(error),
                    Err(error) => failure = error,
                }
            }
        }
        if self.pending.iter().all(|command| command.is_stored) { Ok(()) } else { Err(failure) }
    }

    fn send_large(&mut self, key: &Key<'_>, path: &Path, command: &mut Pending) -> io::Result<()> {
        let link = self.links.iter_mut().find(|link| link.node.slots.contains(key.slot())).ok_or_else(no_owner)?;
        let value = key.open_value(path).map_err(failure_of(path))?;
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, &mut link.client);
        let sent = write_restore(&mut out, key, value).and_then(|()| out.flush());
        // Dropping the writer would wait for a frozen node again.
        let (client, _) = out.into_parts();
        let reply = match sent {
            Err(error) if !is_closed(&error) => Err(error),
            // A node that finds the value too long replies before it closes the connection.
            _ => client.reply(),
        };
        let reply = reply.map_err(|error| at(format!("{}: {}", link.node.name, key.label()), error))?;
        command.confirm(reply, &self.batch, &link.node, &mut self.needs)
    }
}

fn write_restore(out: &mut impl Write, key: &Key<'_>, value: impl io::BufRead) -> io::Result<()> {
    fn word(out: &mut impl Write, word: &[u8]) -> io::Result<()> {
        write!(out, "${}\r\n", word.len()).and_then(|()| out.write_all(word)).and_then(|()| out.write_all(b"\r\n"))
    }
    let Head { rdb_version, expire_at_ms, access, kind, value_bytes, .. } = key.head;
    let option = access.restore_option();
    let (mut digits, mut checksum) = (itoa::Buffer::new(), Crc64::new());
    write!(out, "*{}\r\n", if option.is_some() { 7 } else { 5 })?;
    let expiry = digits.format(expire_at_ms.map_or(0, |at_ms| at_ms.max(1)));
    [b"RESTORE", key.name, expiry.as_bytes()].into_iter().try_for_each(|it| word(out, it))?;
    write!(out, "${}\r\n", value_bytes + PAYLOAD_OVERHEAD_BYTES)?;
    let mut add = |bytes: &[u8]| {
        checksum.update(bytes);
        out.write_all(bytes)
    };
    add(&[kind])?;
    if scan::for_each_chunk(value, &mut add)? != value_bytes {
        return Err(refusal("the file has become shorter"));
    }
    add(&rdb_version.to_le_bytes())?;
    out.write_all(&checksum.finish().to_le_bytes())?;
    out.write_all(b"\r\n$6\r\nABSTTL\r\n")?;
    let Some((name, number)) = option else { return Ok(()) };
    [name, digits.format(number)].into_iter().try_for_each(|it| word(out, it.as_bytes()))
}
