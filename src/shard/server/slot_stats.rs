//! CLUSTER SLOT-STATS: collects key counts from the shards that own the slots, and usage counters from all shards.
//! `observe/slot_stats.rs` has the counters, the arguments and the reply.

use crate::commands::Error;
use crate::observe::slot_stats::{Query, Row};
use crate::resp::Out;
use crate::shard::limits::SLOTS_COUNTED_PER_TURN;
use crate::shard::mesh::tasks::{TaskCall, build_reply};
use crate::transaction::locks::{Claims, Mode};

pub(super) async fn slot_stats(call: &TaskCall) -> Result<Out, Error> {
    let query = call.here(|shard, _| Query::parse(&call.args(), &shard.metrics.slots))?;
    let mut rows: Vec<Row> = query.slots.clone().map(|slot| Row { slot, ..Row::default() }).collect();
    call.here(|shard, _| rows.retain(|row| shard.cluster.serves_slot(&shard.env, row.slot)));
    count_keys(call, &mut rows).await?;
    for stats in call.reports(&call.all(), |shard, _| shard.metrics.slots.clone()).await {
        rows.iter_mut().for_each(|row| row.usage += stats.get(row.slot));
    }
    build_reply(call.proto, |out| {
        query.write(out, rows);
        Ok(())
    })
}

async fn count_keys(call: &TaskCall, rows: &mut [Row]) -> Result<(), Error> {
    let map = call.slots();
    let turn = |row: &Row| (map.shard_of(row.slot), row.slot / SLOTS_COUNTED_PER_TURN);
    for rows in rows.chunk_by_mut(|a, b| turn(a) == turn(b)) {
        let (first, last) = (rows[0].slot, rows[rows.len() - 1].slot);
        let counts = call.on_locked(map.shard_of(first), Claims::all(Mode::Shared), move |shard, _| {
            shard.data.keyspace().count_by_slot(first..last + 1)
        });
        let counts = counts.await?;
        rows.iter_mut().for_each(|row| row.keys = counts[usize::from(row.slot - first)]);
        call.core.tasks.turn().await;
    }
    Ok(())
}
