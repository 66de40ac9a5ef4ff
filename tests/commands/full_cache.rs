//! A full cache: a write waits only for its own room, flushed keys go before live ones, and no write that fits gets OOM.

use crate::common::{
    Conn, Kind, Node, Reply, data_bytes, info_field, info_number, shard_number, wait_until, wait_until_data_fits,
};

fn cache(shards: usize, policy: &str) -> (Node, Conn) {
    let node =
        Node::start(Kind::Basalt(shards), &[("maxmemory-policy", policy), ("shards-active", &shards.to_string())]);
    let conn = node.conn();
    (node, conn)
}

fn leave_room(conn: &mut Conn, bytes: u64) -> u64 {
    let limit = data_bytes(conn) + bytes;
    conn.ok(&format!("CONFIG SET maxmemory {limit}"));
    limit
}

/// Runs a pipeline in which nothing may fail.
#[track_caller]
fn run(conn: &mut Conn, lines: &str) -> Vec<Reply> {
    conn.send_raw(lines.as_bytes()).unwrap();
    let replies: Vec<Reply> = lines.lines().map(|_| conn.read().unwrap()).collect();
    assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    replies
}

/// Returns `count` copies of a line, each with its number in place of `@`.
fn numbered(line: &str, count: usize) -> String {
    (0..count).map(|n| line.replace('@', &n.to_string()) + "\n").collect()
}

#[test]
fn writes_run_while_a_large_excess_is_evicted() {
    const KEYS: i64 = 400_000;
    for (shards, is_lowered) in [(1, true), (3, true), (1, false)] {
        let (_node, mut conn) = cache(shards, "allkeys-lru");
        conn.ok(&format!("DEBUG POPULATE {KEYS}"));
        conn.ok("CONFIG SET maxmemory-samples 64");
        let half = leave_room(&mut conn, 0) / 2;
        let cause = if is_lowered { format!("CONFIG SET maxmemory {half}") } else { format!("SETRANGE huge {half} x") };
        let writes = format!("{}SETRANGE padded 100000 x\nSET last 1", numbered("SET new@ 1", 10));
        let left = run(&mut conn, &format!("{cause}\n{writes}\nDBSIZE\n")).pop().unwrap().int();
        assert!(left > KEYS * 7 / 10, "{cause} on {shards} shards: the writes waited until {left} keys were left");
        let limit = info_number(&mut conn, "maxmemory");
        wait_until_data_fits(&mut conn, limit);
    }
}

#[test]
fn flushed_keys_go_before_live_keys_and_refusals() {
    let cases =
        [(1, "allkeys-lru", false), (3, "allkeys-lfu", false), (3, "noeviction", false), (2, "allkeys-lru", true)];
    for (shards, policy, saves) in cases {
        let (mut node, mut conn) = cache(shards, policy);
        run(&mut conn, "SELECT 1\nDEBUG POPULATE 5000 login 100\nSELECT 0\nDEBUG POPULATE 300000\n");
        if saves {
            node.set("rdb-key-save-delay", "1000");
            conn.ok("BGSAVE");
        }
        leave_room(&mut conn, 500_000);
        run(&mut conn, &format!("FLUSHDB ASYNC\n{}", numbered("SETRANGE page@ 10000 x", 500)));
        assert_eq!(info_number(&mut conn, "evicted_keys"), 0, "{policy} on {shards} shards");
        if saves {
            node.set("rdb-key-save-delay", "0");
            wait_until("the save ends", || info_number(&mut conn, "rdb_bgsave_in_progress") == 0);
            node.kill();
            node.restart();
            wait_until("the file has the flushed keys", || node.conn().cmd("DBSIZE") == Reply::Int(300_000));
        }
    }
}

#[test]
fn the_buffers_of_reads_on_many_shards_evict_nothing() {
    let (node, mut conn) = cache(63, "allkeys-lru");
    conn.ok("DEBUG POPULATE 20000 key 100");
    let mut readers: Vec<Conn> = (0..126).map(|_| node.conn()).collect();
    let reads = numbered("GET key:@", 300);
    let mut read_and_write = |conn: &mut Conn| {
        for _ in 0..4 {
            readers.iter_mut().for_each(|reader| reader.send_raw(reads.as_bytes()).unwrap());
            readers.iter_mut().for_each(|reader| (0..300).for_each(|_| _ = reader.read().unwrap()));
            conn.ok("SET written 1");
        }
    };
    // What a shard allocates for its first GETs and keeps, such as their statistics, counts as data.
    read_and_write(&mut conn);
    // Idle shards free their buffers.
    std::thread::sleep(std::time::Duration::from_secs(2));
    leave_room(&mut conn, 63 * 32_000);
    read_and_write(&mut conn);
    assert_eq!(info_number(&mut conn, "evicted_keys"), 0);
}

#[test]
fn short_commands_that_store_much_are_not_refused() {
    let (_node, mut conn) = cache(3, "allkeys-lru");
    for line in ["SETBIT a@ 8000000 1", "BITFIELD b@ SET u8 #1000000 1", "BF.RESERVE c@ 0.01 800000"] {
        run(&mut conn, "CONFIG SET maxmemory 0\nFLUSHALL\nDEBUG POPULATE 40000 small 300\n");
        let limit = leave_room(&mut conn, 0);
        // The reads let the node take many commands at once.
        run(&mut conn, &(numbered("GET small:@", 2000) + &numbered(line, 100)));
        wait_until_data_fits(&mut conn, limit);
    }
}

#[test]
fn a_block_of_copies_runs_whole() {
    for shards in [1, 3] {
        let (_node, mut conn) = cache(shards, "allkeys-lru");
        run(&mut conn, "DEBUG POPULATE 30000 small 300\nSETRANGE source 4000000 x\n");
        let limit = leave_room(&mut conn, 200_000);
        let block = format!("MULTI\n{}DEL source\nEXEC\n", numbered("COPY source copy@", 5));
        assert_eq!(run(&mut conn, &block).pop().unwrap().items(), vec![Reply::Int(1); 6]);
        wait_until_data_fits(&mut conn, limit);
    }
}

/// Returns a node far above its limit, and a connection whose block waits for eviction before the commands in `end`.
fn waiting_block(end: &str) -> (Node, Conn, Conn) {
    let (node, mut conn) = cache(1, "volatile-lru");
    let fill = "for n = 1, 300000 do redis.call('SETEX', n, 999, string.rep('x', 100)) end";
    assert!(!conn.argv(&["EVAL", fill, "0"]).is_error());
    run(&mut conn, "SETRANGE source 1000000 x\nCONFIG SET maxmemory-samples 64\n");
    let (mut writer, limit) = (node.conn(), data_bytes(&mut conn) / 3);
    let block = format!("MULTI\nSET short 5 PX 2\n{}{end}", numbered("COPY source copy@", 12));
    writer.send_raw(format!("CONFIG SET maxmemory {limit}\n{block}EXEC\n").as_bytes()).unwrap();
    (0..=block.lines().count()).for_each(|_| assert!(!writer.read().unwrap().is_error()));
    (node, conn, writer)
}

#[test]
fn no_key_expires_while_a_block_waits() {
    let (_node, mut conn, mut writer) = waiting_block("INCR short\nPTTL short\n");
    assert_eq!(writer.read().unwrap().items()[13..], [Reply::Int(6), Reply::Int(2)]);
    assert_ne!(info_field(&mut conn, "write_wait_eviction").unwrap(), "usec=0");
}

#[test]
fn all_commands_of_a_block_see_the_same_time() {
    let (_node, mut conn) = cache(2, "allkeys-lru");
    let replies =
        run(&mut conn, "MULTI\nSET a v PX 5\nDEBUG SLEEP 0.05\nDBSIZE\nKEYS *\nPTTL a\nEXEC\n").pop().unwrap().items();
    assert_eq!((replies[3].items().len(), replies[4].int()), (1, 5));
}

/// Returns a full cache with a large key `{tag}old`, once small blocks with that tag take no locks.
fn cache_of_small_blocks(shards: usize, tag: char) -> (Node, Conn) {
    let (node, mut conn) = cache(shards, "allkeys-lru");
    run(&mut conn, &format!("DEBUG POPULATE 30000 small 300\nSETRANGE {{{tag}}}old 4000000 x\n"));
    leave_room(&mut conn, 200_000);
    let small = "MULTI\nSET @a 1\nBITOP NOT @b @a\nBITOP NOT @c @b\nEXEC\n".replace('@', &format!("{{{tag}}}"));
    let transactions = |conn: &mut Conn| (0..shards).map(|n| shard_number(conn, n, "transactions")).sum::<u64>();
    let mut in_a_row = 0;
    wait_until("small blocks take no locks", || {
        let before = transactions(&mut conn);
        run(&mut conn, &small.repeat(100));
        in_a_row = if transactions(&mut conn) - before < 50 { in_a_row + 1 } else { 0 };
        // The expected size of a result must fall a little further for a longer block.
        std::thread::sleep(std::time::Duration::from_millis(50));
        in_a_row == 10
    });
    (node, conn)
}

#[test]
fn a_large_block_runs_whole_after_small_ones_on_any_shard() {
    for (shards, tag, start) in
        [(1, 'a', ""), (2, 'a', ""), (2, 'b', ""), (2, 'a', "WATCH #a\n"), (2, 'b', "WATCH #a\n")]
    {
        let (_node, mut conn) = cache_of_small_blocks(shards, tag);
        let block = format!("MULTI\nRENAME #old #source\n{}EXEC\n", numbered("COPY #source #copy@", 5));
        let replies = run(&mut conn, &format!("{start}{block}").replace('#', &format!("{{{tag}}}"))).pop().unwrap();
        assert_eq!(replies.items()[1..], vec![Reply::Int(1); 5]);
    }
}

#[test]
fn a_pause_fails_no_command_of_a_waiting_block() {
    let (_node, mut conn, mut writer) = waiting_block("");
    conn.ok("CLIENT PAUSE 300 WRITE");
    assert_eq!(writer.read().unwrap().items()[1..], vec![Reply::Int(1); 12]);
}

#[test]
fn eviction_continues_while_a_command_waits_for_a_block() {
    let (_node, mut conn, _writer) = waiting_block("");
    let left = conn.ok("DBSIZE").int();
    assert!(left < 200_000, "the block has ended with {left} keys");
}

#[test]
fn info_gives_the_time_that_writers_have_waited() {
    let (_node, mut conn) = cache(1, "allkeys-lru");
    let waited = |conn: &mut Conn, reason: &str| info_field(conn, &format!("write_wait_{reason}")).unwrap() != "usec=0";
    conn.ok("DEBUG POPULATE 300000");
    leave_room(&mut conn, 0);
    run(&mut conn, &numbered("SETRANGE large@ 2000000 x", 4));
    assert!(waited(&mut conn, "eviction") && !waited(&mut conn, "disk"));
    conn.ok("CONFIG RESETSTAT");
    assert!(!waited(&mut conn, "eviction"));
}

#[test]
fn a_pipeline_of_copies_evicts_only_colder_keys() {
    let (_node, mut conn) = cache(8, "volatile-ttl");
    run(
        &mut conn,
        &(numbered("SETRANGE cold@ 10000 x\nEXPIRE cold@ 999", 3000) + "SETRANGE {a} 900000 x\nEXPIRE {a} 999999\n"),
    );
    let limit = leave_room(&mut conn, 0);
    run(&mut conn, &(numbered("TTL cold@", 500) + &numbered("COPY {a} {a}@", 16)));
    wait_until_data_fits(&mut conn, limit);
    assert_eq!(conn.ok("KEYS {a}*").items().len(), 17);
}

#[test]
fn a_block_that_cannot_wait_stops_at_four_times_the_limit() {
    let (_node, mut conn) = cache(1, "allkeys-lru");
    run(&mut conn, "CONFIG SET maxmemory 10mb\nSETRANGE source 2000000 x\n");
    let block = format!("MULTI\n{}DBSIZE\nEXEC\n", numbered("COPY source copy@", 50));
    let keys = run(&mut conn, &block).pop().unwrap().items()[50].int();
    assert!((12..=21).contains(&keys), "{keys}");
}

#[test]
fn one_evictable_key_does_not_lift_the_bound_of_a_block() {
    let (_node, mut conn) = cache(1, "volatile-lru");
    run(&mut conn, "CONFIG SET maxmemory 10mb\nSETEX small 999 1\n");
    run(&mut conn, &format!("MULTI\nGET small\n{}EXEC\n", numbered("SETRANGE large@ 2000000 x", 30)));
    assert!(data_bytes(&mut conn) < 25 << 20);
}

/// Writes wait for eviction on several shards, and a pause suspends it.
#[test]
fn readers_do_not_wait_for_eviction_during_a_pause() {
    let (node, mut conn) = cache(3, "allkeys-lru");
    conn.ok("DEBUG POPULATE 400000");
    conn.ok("CONFIG SET maxmemory-samples 64");
    let mut writers = [(); 6].map(|()| node.conn());
    let limit = leave_room(&mut conn, 0);
    for (n, writer) in writers.iter_mut().enumerate() {
        writer.send_raw(numbered(&format!("SETRANGE large:{n}:@ 2000000 x"), 4).as_bytes()).unwrap();
    }
    wait_until("writers wait", || info_field(&mut conn, "write_wait_eviction").unwrap() != "usec=0");
    conn.ok("CLIENT PAUSE 600000 WRITE");
    (0..6).for_each(|_| _ = run(&mut node.conn(), &numbered("STRLEN key:@", 30)));
    conn.ok("CLIENT UNPAUSE");
    for writer in &mut writers {
        (0..4).for_each(|_| assert_eq!(writer.read().unwrap().int(), 2_000_001));
    }
    wait_until_data_fits(&mut conn, limit);
}

#[test]
fn the_shards_of_an_idle_full_cache_rest() {
    let (_node, mut conn) = cache(3, "allkeys-random");
    // Without compaction, resident memory stays near its bound.
    run(&mut conn, "CONFIG SET activedefrag no\nDEBUG POPULATE 100000 key 400\nCONFIG SET maxmemory 15mb\n");
    wait_until_data_fits(&mut conn, 15 << 20);
    wait_until("a shard wakes only for housekeeping", || {
        let before = shard_number(&mut conn, 2, "ticks");
        std::thread::sleep(std::time::Duration::from_millis(500));
        shard_number(&mut conn, 2, "ticks") - before < 50
    });
}

/// Shards learn of a new limit, and of the end of a pause, one after another.
#[test]
fn the_first_shard_to_see_an_excess_keeps_its_hot_keys() {
    for lines in ["@\n", "@\nCLIENT PAUSE 50 WRITE\n", "MULTI\n@\nDBSIZE\nEXEC\n", "@\nKEYS x*\nDBSIZE\n"] {
        let loses_hot_keys = || {
            let (_node, mut conn) = cache(7, "volatile-ttl");
            run(&mut conn, &numbered("SETRANGE cold@ 4000 x\nEXPIRE cold@ 999", 2000));
            run(&mut conn, &numbered("SETEX hot@ 999999 1", 100));
            // Housekeeping publishes the shards' sizes.
            std::thread::sleep(std::time::Duration::from_millis(250));
            let limit = data_bytes(&mut conn) - (3 << 20);
            run(&mut conn, &lines.replace('@', &format!("CONFIG SET maxmemory {limit}")));
            wait_until_data_fits(&mut conn, limit);
            conn.ok("KEYS hot*").items().len() < 95
        };
        // A shard that gets no CPU for 100 ms is passed over, which a busy machine can cause.
        assert!((0..8).filter(|_| loses_hot_keys()).count() <= 1, "{lines}");
    }
}

#[test]
fn no_write_is_refused_when_all_keys_move_to_an_empty_shard() {
    let (node, mut conn) = cache(3, "allkeys-lru");
    let mut writers = [(); 6].map(|()| node.conn());
    let value = "x".repeat(20_000);
    leave_room(&mut conn, 10 << 20);
    run(&mut conn, &numbered(&format!("SET old@ {value}"), 600));
    for step in 0..60 {
        conn.send_raw(format!("DEBUG CORE-SLOTS {}\n", ["0 383 16001", "16384 0 0"][step % 2]).as_bytes()).unwrap();
        std::thread::scope(|scope| {
            for (number, writer) in writers.iter_mut().enumerate() {
                let blocks = numbered(&format!("MULTI\nSET {step}:{number}:@ {value}\nEXEC"), 20);
                scope.spawn(move || run(writer, &blocks));
            }
        });
        assert_eq!(conn.read().unwrap().items().len(), 3);
    }
    assert!(info_number(&mut conn, "evicted_keys") > 6000);
}
