use super::*;
use crate::base::memory::thread_bytes;
use crate::commands::table;
use crate::commands::testing::Node;
use crate::keyspace::{UndoCost, UndoLog};
use crate::resp::OwnedArgs;
use crate::types::rng::Rng;

/// Commands on the key `k`. Each list is separated by commas.
struct Case {
    /// Runs for each `@` below 200.
    fill: &'static str,
    /// Reveals the whole value, in any order.
    read: &'static str,
    /// Commands whose parts are saved. Each `@` is a random number.
    saved: &'static str,
    /// Commands that need a before-image.
    refused: &'static str,
}

const EXPIRIES: &str = "expire k 1@,pexpire k 1@ gt,expireat k 1900000@00,pexpireat k 190000000000@,persist k,\
    setnx k @,msetnx l @ k @";

const CASES: [Case; 5] = [
    Case {
        fill: "append k 012345678@",
        read: "get k",
        saved: "append k @,setrange k @0 x@,setbit k @ 1,setbit k 2@00 1,\
            bitfield k overflow wrap incrby i64 @ -7 get u1 0 set u63 #@ 5",
        refused: "set k v,setrange k 1000000 x,bitfield k set u8,expire k 0,pexpireat k 1700000000000,del k",
    },
    Case {
        fill: "hset k @ v@,hexpire k 99@ fields 1 1@,hexpire k 99@ fields 1 @,hpersist k fields 2 5 6",
        read: "hgetall k,hpexpiretime k fields 1 @",
        saved: "hset k @ 1 @ 2,hmset k @ 1,hsetnx k @ 1,hincrby k @ 1,hincrbyfloat k @ 1.5,hdel k @ @,\
            hgetdel k fields 1 @,hgetex k ex 5 fields 1 @,hsetex k px 9 fields 2 @ a @ b,hpersist k fields 1 @,\
            hexpire k 0 fields 1 @,hpexpire k 5 fields 1 @,hexpireat k 1 fields 1 @,hpexpireat k 1 fields 1 @",
        refused: "rename k l,sadd k 1",
    },
    Case {
        fill: "sadd k m@,sadd other m1@",
        read: "smembers k,spexpiretime k members 1 m@",
        saved: "sadd k m@ m@,srem k m@ m@,smove k other m@,smove other k m@,saddex k ex 5 members 1 m@,\
            spersist k members 1 m@,sexpire k 9 members 1 m@,spexpire k 0 members 1 m@,\
            sexpireat k 1 members 1 m@,spexpireat k 1 members 1 m@",
        refused: "spop k,sunionstore k other",
    },
    Case {
        fill: "zadd k @ m@",
        read: "zcard k,zscore k m@",
        saved: "zadd k @ m@ @ m@,zadd k ch @ m@,zadd k xx gt @ m@,zincrby k 1 m@,zrem k m@ m@,\
            geoadd k ch 1 2 m@ 3 4 m@,zpopmin k,zpopmax k 2,zpopmax k 0,zremrangebyrank k -3 -2,zremrangebyrank k 9 1,\
            zremrangebyscore k (50 55,zremrangebylex k [m190 [m192",
        refused: "zpopmin k 200,zremrangebyrank k 0 -1,zremrangebyscore k -inf +inf,zunionstore k 1 k",
    },
    Case {
        fill: "bf.insert k capacity 50000 items @",
        read: "dump k",
        saved: "bf.add k @,bf.madd k a@ b@ c c,bf.insert k nocreate items d@",
        refused: "bf.loadchunk k 2 x",
    },
];

fn save(node: &Node, log: &mut UndoLog, line: &str) -> bool {
    let args: OwnedArgs = line.split(' ').collect();
    let name = table::find(line.split(' ').next().unwrap()).unwrap().name;
    let (write, hash) =
        (PlannedWrite { name, args: &args.args(), now_ms: node.now_ms }, node.keyspace.hasher().hash(b"k"));
    let (value, expiry) = node.keyspace.unexpired_value(0, hash, b"k", node.now_ms).unwrap();
    log.save(0, hash, |saver| write.save_parts(value, expiry, saver))
}

fn run_each(node: &mut Node, lines: &str, numbers: usize) -> Vec<Vec<Vec<u8>>> {
    let mut replies = Vec::new();
    for line in lines.split(',') {
        for n in 0..if line.contains('@') { numbers } else { 1 } {
            let reply = node.run(&line.replace('@', &n.to_string()));
            assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
            let mut rows: Vec<_> = reply.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
            rows.sort();
            replies.push(rows);
        }
    }
    replies
}

#[test]
fn saved_parts_undo_random_commands() {
    let mut rng = Rng::new(1);
    for case in CASES {
        let (mut node, mut log) = (Node::new(), UndoLog::default());
        node.encodings.hash.max_fields = 0;
        run_each(&mut node, case.fill, 200);
        let read = format!("{},pttl k,object encoding k", case.read);
        let state = |node: &mut Node| (run_each(node, &read, 300), node.keyspace.db_stats(0, 0).expires);
        let before = state(&mut node);
        let templates: Vec<&str> = case.saved.split(',').chain(EXPIRIES.split(',')).collect();
        for _ in 0..10 {
            for _ in 0..30 {
                let mut line = templates[rng.below(templates.len())].to_owned();
                while line.contains('@') {
                    line = line.replacen('@', &(1 + rng.below(299)).to_string(), 1);
                }
                assert!(save(&node, &mut log, &line), "{line}");
                node.run(&line);
            }
            assert!(state(&mut node) != before);
            while log.last_slot().is_some() {
                log.undo_last(&mut node.keyspace);
            }
            log.clear();
            assert!(state(&mut node) == before, "{}", case.fill);
        }
        case.refused.split(',').for_each(|line| assert!(!save(&node, &mut log, line), "{line}"));
    }
}

#[test]
fn a_filter_that_may_grow_needs_an_image() {
    let (mut node, mut log) = (Node::new(), UndoLog::default());
    node.run("bf.reserve k 0.01 2");
    assert!(save(&node, &mut log, "bf.madd k a b") && !save(&node, &mut log, "bf.madd k a b c"));
}

#[test]
fn a_full_log_saves_nothing_more() {
    let (mut node, mut log) = (Node::new(), UndoLog::default());
    node.run(&format!("hset k long {} short v", "v".repeat(100_000)));
    assert_eq!([(); 3].map(|()| save(&node, &mut log, "hdel k long")), [true, true, false]);
}

#[test]
fn a_write_to_a_stream_with_a_before_image_copies_little() {
    for (fill, write) in [
        ("xadd k 2-@ f v", "xdel k 2-7"),
        ("xadd k 2-@ f v,xreadgroup group g c streams k >", "xack k g 2-7"),
        ("xgroup createconsumer k g c@", "xreadgroup group g new streams k >"),
        ("xgroup createconsumer k g c@", "xgroup delconsumer k g c7"),
        ("xgroup create k g@ 0", "xgroup destroy k g7"),
        ("xidmprecord k p@ i 1-0", "xidmprecord k new i 1-0"),
        ("xidmprecord k p @ 1-0", "xidmprecord k p new 1-0"),
    ] {
        let [small, large] = [100, 10_000].map(|size| {
            let mut node = Node::new();
            run_each(&mut node, &format!("xadd k 1 f v,xcfgset k idmp-maxsize 10000,xgroup create k g 0,{fill}"), size);
            let (old, hash) = (node.run("dump k"), node.keyspace.hasher().hash(b"k"));
            let before = thread_bytes();
            let image = node.keyspace.before_image(0, hash, b"k", UndoCost::Collection).unwrap();
            node.run(write);
            let copied = thread_bytes() - before;
            assert!(node.run("dump k") != old, "{write}");
            node.keyspace.restore(image);
            assert!(node.run("dump k") == old, "{write}");
            copied
        });
        assert!(large <= 3 * small, "{write} copies {small} bytes, and {large} at 100 times the size");
    }
}

#[test]
fn a_long_string_has_one_owner_after_its_rename_is_undone() {
    let mut node = Node::new();
    node.run("setrange k 1000000 x");
    let hasher = node.keyspace.hasher().clone();
    let images = [b"k", b"l"].map(|key| node.keyspace.before_image(0, hasher.hash(key), key, UndoCost::Collection));
    node.run("rename k l");
    assert!(node.keyspace.shares_long_string(0, hasher.hash(b"l"), b"l"));
    images.into_iter().for_each(|image| node.keyspace.restore(image.unwrap()));
    assert!(!node.keyspace.shares_long_string(0, hasher.hash(b"k"), b"k"));
    assert_eq!(node.ask("strlen k"), ":1000001\r\n");
}
