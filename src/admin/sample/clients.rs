//! The busiest clients, from the difference between two replies to CLIENT LIST.

use std::collections::BTreeMap;

use super::frame::{Panel, Row, bytes, count, printable};
use super::{Client, Failure, Fields, InfoSnapshot, MAX_ROWS, bulk, query};
use crate::base::sort::IndirectSort;

/// The maximum number of connected clients for which the sampler runs CLIENT LIST. The limit exists because CLIENT LIST
/// blocks each shard while it formats its connections, and because the reply size is limited.
const MAX_LISTED_CLIENTS: f64 = 1500.0;

#[derive(Default)]
pub(super) struct Clients {
    /// The number of commands that each client, keyed by its ID, had run at the time `unix_seconds`.
    commands: BTreeMap<u64, f64>,
    unix_seconds: f64,
}

impl Clients {
    pub(super) fn sample(&mut self, client: &mut Client, now: &InfoSnapshot) -> Result<Panel, Failure> {
        let before = std::mem::take(self);
        let [connected, subscribed] = ["connected_clients", "pubsub_clients"].map(|name| now.number(name));
        if connected > MAX_LISTED_CLIENTS {
            let memory = bytes(now.number("mem_clients_normal"));
            return Ok(Panel::with_note(format!(
                "{connected} are too many to list; {subscribed} subscribed, {memory}"
            )));
        }
        let list = query(client, &["CLIENT", "LIST"])?;
        let list = String::from_utf8_lossy(bulk(&list));
        self.unix_seconds = now.unix_seconds();
        let mut clients = Vec::new();
        for fields in list.lines().map(|line| Fields(line, ' ')) {
            let (id, commands) = (fields.number("id") as u64, fields.number("tot-cmds"));
            self.commands.insert(id, commands);
            let (new, seconds) = match before.commands.get(&id) {
                Some(earlier) => (commands - earlier, self.unix_seconds - before.unix_seconds),
                None => (commands, fields.number("age")),
            };
            clients.push((new / seconds.max(1.0), fields));
        }
        clients.indirect_sort_by(|a, b| b.0.total_cmp(&a.0));
        Ok(Panel { note: "busiest first".into(), rows: clients.into_iter().take(MAX_ROWS).map(row).collect() })
    }
}

fn row((rate, client): (f64, Fields<'_>)) -> Row {
    let name = format!("{} {}", client.text("name"), client.text("addr"));
    Row::new([
        printable(name.trim_start()),
        printable(client.text("cmd")),
        bytes(client.number("tot-mem")),
        count(rate),
    ])
}
