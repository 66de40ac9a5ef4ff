//! An operator who keeps moving a slot that the clients use.

use super::clients::Workload;
use super::model::Kind;
use super::requests::{hash_tag, moved_to};
use crate::common::node::Info;
use crate::common::{Conn, Reply, Rng, slot_of};
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_THINK_MS: i64 = 80;

/// Held during a request. Offers that cross fail each other, so movers that all ask at once can fail for ever.
static TURN: Mutex<()> = Mutex::new(());

pub(super) struct Mover<'a> {
    pub kind: Kind,
    /// The names of all groups.
    pub groups: &'a [String],
    /// How often a slot was seen served by another group than before.
    pub transfers: &'a AtomicU64,
    pub rng: Rng,
}

impl Mover<'_> {
    /// Moves the slot until the workload stops.
    pub(super) fn run(mut self, workload: &Workload) {
        let (mut next_port, mut owner) = (None, None);
        while !workload.is_stopped() {
            thread::sleep(Duration::from_millis(self.rng.between(0, MAX_THINK_MS) as u64));
            let port = next_port.unwrap_or_else(|| workload.random_port(&mut self.rng));
            next_port = self.visit(port, &mut owner).unwrap_or(None);
        }
    }

    /// Has a node give the slot away if it serves it. Returns the port to visit next.
    fn visit(&mut self, port: u16, owner: &mut Option<String>) -> io::Result<Option<u16>> {
        let mut conn = Conn::try_open(&format!("127.0.0.1:{port}"))?;
        conn.set_timeout(REPLY_TIMEOUT);
        let tag = hash_tag(self.kind);
        let reply = ask(&mut conn, &["EXISTS", &tag])?;
        if reply.is_error() {
            return Ok(moved_to(&reply));
        }
        let name = Info::from(&mut conn)?.text("group_name").to_owned();
        if owner.replace(name.clone()).is_some_and(|before| before != name) {
            self.transfers.fetch_add(1, Ordering::Relaxed);
        }
        let target = self.rng.pick(&self.groups.iter().filter(|other| **other != name).collect::<Vec<_>>());
        let slot = slot_of(tag.as_bytes()).to_string();
        let _turn = TURN.lock().unwrap();
        // Either request may fail, because of a fault or another transfer.
        if !ask(&mut conn, &["CLUSTER", "GROUPS", "MOVE", target, &slot, &slot])?.is_error() && self.rng.chance(8) {
            thread::sleep(Duration::from_millis(self.rng.between(0, 10) as u64));
            ask(&mut conn, &["CLUSTER", "GROUPS", "CANCEL"])?;
        }
        Ok(Some(port))
    }
}

fn ask(conn: &mut Conn, args: &[&str]) -> io::Result<Reply> {
    conn.send(args).and_then(|()| conn.read())
}
