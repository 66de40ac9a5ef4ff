//! Starts nodes from constructed files: unusual ones, torn ones, and randomly damaged ones.
//!
//! `BASALT_FUZZ_FILES` (default 15) sets the number of damaged files of each kind.

use crate::common::conn::encode;
use crate::common::node::Info;
use crate::common::{Kind, Launch, Node, Rng, Server, seed, wait_until};
use crate::replication::support::{Load, Mix};
use basalt::config::cli::Checker;
use basalt::persistence::check;
use basalt::shard::limits::{SHORT_LOAD_BYTES, SHORT_LOAD_TIMEOUT};
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Instant;

const INCREMENT: &str = "appendonlydir/appendonly.aof.1.incr.aof";
const DUMP: &str = "dump.rdb";
const ID: &str = "0123456789abcdef0123456789abcdef01234567";

fn command(line: &str) -> Vec<u8> {
    encode(&line.split(' ').collect::<Vec<_>>())
}

/// Writes a file to start from, and a manifest that names `INCREMENT`.
fn put_file(launch: &Launch, name: &str, bytes: &[u8]) {
    let folder = launch.dir().join("appendonlydir");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("appendonly.aof.manifest"), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    fs::write(launch.dir().join(name), bytes).unwrap();
}

/// Starts a node from one file. If it refuses, checks that the file is unchanged and returns the log as the error.
fn start(name: &str, bytes: &[u8]) -> Result<Server, String> {
    let appends = if name == INCREMENT { "yes" } else { "no" };
    let launch = Launch::basalt().args(&["--shards", "2", "--rdbchecksum", "no", "--appendonly", appends]);
    put_file(&launch, name, bytes);
    let mut server = launch.spawn();
    let serves = |server: &Server| Info::of(server.port).is_ok_and(|info| info.number("loading") == 0);
    wait_until("it serves or ends", || {
        !server.running() || (serves(&server) && server.log().contains("Ready to accept"))
    });
    if server.running() {
        return Ok(server);
    }
    assert!(server.wait_for_end().code() == Some(1) && !server.log().contains("panicked"), "{}", server.log());
    assert!(fs::read(server.dir().join(name)).unwrap() == bytes, "the file was changed");
    Err(server.log())
}

/// Starts a node from a snapshot of ten keys, each of which takes `delay_us` to load.
fn start_from_small_snapshot(delay_us: &str) -> (Server, Instant) {
    let source = Server::basalt(&["--enable-debug-command", "yes"]);
    source.conn().ok("DEBUG POPULATE 10");
    source.conn().ok("SAVE");
    let launch = Launch::basalt().args(&["--shards", "2", "--key-load-delay", delay_us]);
    put_file(&launch, DUMP, &fs::read(source.dir().join(DUMP)).unwrap());
    let began = Instant::now();
    (launch.start(), began)
}

#[test]
fn the_first_commands_wait_for_a_small_snapshot() {
    let (server, began) = start_from_small_snapshot("30000");
    let mut conn = server.conn();
    for key in 0..10 {
        let reply = conn.cmd(&format!("GET key:{key}")).text();
        // A busy machine can make any load a long one.
        let is_long = reply.starts_with("LOADING") && began.elapsed() >= SHORT_LOAD_TIMEOUT;
        assert!(reply == format!("value:{key}") || is_long, "{reply}");
    }
}

#[test]
fn info_shows_a_load_until_commands_are_served() {
    // Commands would wait for the load of a smaller file.
    let padding = encode(&["SET", "padding", &"x".repeat(SHORT_LOAD_BYTES)]);
    let file = [padding, encode(&["SET", "key", "1"]).repeat(20_000)].concat();
    for _ in 0..10 {
        let launch = Launch::basalt().args(&["--shards", "8", "--appendonly", "yes"]);
        put_file(&launch, INCREMENT, &file);
        let server = launch.start();
        let mut conn = server.conn();
        // The end of a load is brief, so each poll is a series of commands without a pause.
        wait_until("the load has ended", || {
            (0..1000).any(|_| {
                conn.send_raw(b"INFO persistence\r\nEXISTS key\r\n").unwrap();
                let has_ended = conn.read().unwrap().text().contains("\nloading:0");
                let reply = conn.read().unwrap();
                assert!(!(has_ended && reply.is_error()), "{reply:?}");
                has_ended
            })
        });
    }
}

#[test]
fn systemd_is_notified_only_after_loading() {
    let launch = Launch::basalt().args(&["--appendonly", "yes", "--supervised", "systemd"]);
    let path = launch.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_nonblocking(true).unwrap();
    put_file(&launch, INCREMENT, &command("INCR n").repeat(500_000));
    let server = launch.through(&["env", &format!("NOTIFY_SOCKET={}", path.display())]).spawn();
    let mut message = [0; 100];
    wait_until("it is ready", || systemd.recv(&mut message).is_ok_and(|len| message[..len].ends_with(b"READY=1\n")));
    assert_eq!(server.conn().cmd("INCR n").int(), 500_001);
}

#[test]
fn a_torn_tail_is_cut_at_the_last_whole_command() {
    let (whole, lost, zeros) = (command("SET a 1"), command("SET a 2"), vec![0; 600_000]);
    for tail in [
        zeros.clone(),
        [&lost[..10], &zeros].concat(),
        [&command("MULTI")[..], &lost, &zeros].concat(),
        [&command("MULTI")[..], b"#TS:1700000000\r\n", &lost].concat(),
        b"#TS:17".to_vec(),
    ] {
        let server = start(INCREMENT, &[&whole[..], &tail].concat()).unwrap();
        assert_eq!(server.conn().cmd("GET a").text(), "1");
        assert_eq!(fs::read(server.dir().join(INCREMENT)).unwrap(), whole);
    }
}

#[test]
fn damage_before_the_end_is_not_taken_for_a_torn_tail() {
    let set = command("SET a 1");
    let select = [format!("#REPL:{ID}:0:99\r\n").into_bytes(), command("SELECT 99")].concat();
    let malformed = [vec![0; 512], b"DEL a\r\n".to_vec(), vec![b'#'; 2000]].map(|damage| (damage, "Bad file format"));
    for (damage, cause) in malformed.into_iter().chain([(select, "beyond 'databases'")]) {
        for before in [&set[..], b""] {
            let log = start(INCREMENT, &[before, &damage, &set].concat()).err().expect("it is refused");
            assert!(log.contains(cause) && log.contains(&format!("at byte {},", before.len())), "{log}");
        }
    }
    assert!(start(DUMP, b"").err().expect("it is refused").contains("0 bytes"));
}

#[test]
fn an_offset_that_would_overflow_is_ignored() {
    let bytes = [format!("#REPL:{ID}:{}:0\r\n", u64::MAX).into_bytes(), command("SET a 1")].concat();
    let server = start(INCREMENT, &bytes).unwrap();
    assert_eq!(server.conn().cmd("INCR a").int(), 2);
    assert_ne!(Info::of(server.port).unwrap().text("master_replid2"), ID);
}

#[test]
fn a_long_file_is_not_kept_in_memory() {
    let set = command(&format!("SET a {}", "v".repeat(4000)));
    let long = set.repeat(40_000);
    let [least, peak] = [&set, &long].map(|bytes| start(INCREMENT, bytes).unwrap().peak_rss());
    assert!(peak < least + long.len() as u64 / 2, "{peak} bytes at the peak, {least} for one command");
}

/// The reader looks ahead in a large value, here beyond the end of the RDB data.
#[test]
fn commands_may_follow_a_large_value() {
    const ELEMENTS: u32 = 150_000;
    let list = [&b"REDIS0009\x01\x01l\x80"[..], &ELEMENTS.to_be_bytes(), &b"\x01x".repeat(ELEMENTS as usize)].concat();
    let server = start(INCREMENT, &[&list[..], b"\xff\0\0\0\0\0\0\0\0", &command("RPUSH l y")].concat()).unwrap();
    assert_eq!(server.conn().cmd("LLEN l").int(), i64::from(ELEMENTS) + 1);
}

#[test]
fn files_of_valkey_9_are_read() {
    const AT_MS: i64 = 1 << 45;
    let bytes = [&b"VALKEY080\x16\x01h\x01\x01f\x01v"[..], &AT_MS.to_le_bytes(), b"\xff\0\0\0\0\0\0\0\0"].concat();
    for name in [DUMP, INCREMENT] {
        let server = start(name, &bytes).unwrap();
        assert_eq!(server.conn().cmd("HPEXPIRETIME h FIELDS 1 f").items()[0].int(), AT_MS);
    }
}

#[test]
fn files_with_random_damage_are_loaded_or_refused() {
    const SPARE_BYTES: u64 = 64 << 20;
    let count = std::env::var("BASALT_FUZZ_FILES").map_or(15, |text| text.parse().expect("a number"));
    let seed = seed();
    let mut node = Node::start(Kind::Basalt(2), &[("appendonly", "yes"), ("save", "10000 100000000")]);
    let load = Load::start(node.port, seed, Mix::KEEPING);
    load.wait_for(500);
    load.stop();
    node.stop();
    // Without its checksums, the damage reaches the loader.
    let args = ["--accept-edits".into(), node.file.with_file_name(INCREMENT).into()];
    assert!(check::run(Checker::Aof, &args, &mut Vec::new(), &mut &b""[..]).unwrap());
    let mut rng = Rng::new(seed);
    for name in [DUMP, INCREMENT] {
        let whole = fs::read(node.file.with_file_name(name)).unwrap();
        let most = start(name, &whole).unwrap().peak_rss() + SPARE_BYTES;
        for _ in 0..count {
            let mut bytes = whole.clone();
            let at = rng.below(bytes.len());
            match rng.below(5) {
                0 => bytes.truncate(at),
                // Enormous lengths, in both formats.
                1 => drop(bytes.splice(at..at, *b"\x80\x7f\xff\xff\xff")),
                2 => drop(bytes.splice(at..at, *b"\r\n*2000000000\r\n$2000000000\r\n")),
                _ => bytes[at] = rng.next() as u8,
            }
            match start(name, &bytes) {
                Ok(server) => assert!(server.peak_rss() < most, "{} bytes at the peak", server.peak_rss()),
                Err(log) => assert!(log.lines().any(|line| line.contains(name) && !line.contains("Reading")), "{log}"),
            }
        }
    }
}

#[test]
fn expired_keys_are_counted() {
    let server = start(DUMP, b"REDIS0009\xfc\x01\0\0\0\0\0\0\0\0\x01a\x01v\0\x01b\x01v\xff\0\0\0\0\0\0\0\0").unwrap();
    let info = Info::of(server.port).unwrap();
    assert_eq!((info.number("rdb_last_load_keys_expired"), info.number("rdb_last_load_keys_loaded")), (1, 1));
    assert!(server.conn().cmd("GET a").is_nil());
}

/// Valkey keeps its primary's snapshot as the base, but the commands that it appends are not an exact copy of the
/// stream.
#[test]
fn foreign_commands_do_not_count_as_the_stream_of_their_base() {
    let primary = Node::start(Kind::Redis, &[]);
    let launch = Launch::basalt().args(&["--appendonly", "yes", "--replicaof", "127.0.0.1", &primary.port.to_string()]);
    put_file(&launch, INCREMENT, &command("INCR n"));
    let folder = launch.dir().join("appendonlydir");
    let manifest = "file base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n";
    fs::write(folder.join("appendonly.aof.manifest"), manifest).unwrap();
    let other = Node::start(Kind::Redis, &[]);
    other.replicate(primary.port);
    wait_until("the snapshot is there", || other.info().link_up());
    fs::copy(other.server().dir().join(DUMP), folder.join("base.rdb")).unwrap();
    primary.conn().ok("INCR n");

    let replica = launch.start();
    wait_until("it follows", || {
        let info = Info::of(replica.port).unwrap();
        assert!(info.is_replica(), "it passes for a primary");
        info.link_up()
    });
    assert_eq!(primary.info().number("sync_partial_ok"), 0);
    assert_eq!(replica.conn().cmd("GET n").text(), "1");
}
