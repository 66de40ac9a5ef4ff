//! A Sentinel under hostile input: from clients, in hello messages, and from servers that are not real nodes.

use crate::common::conn::is_gone;
use crate::common::sentinels::{FAILOVER_TIMEOUT, field, number, primary_port};
use crate::common::server::TempDir;
use crate::common::{Kind, Node, wait_until, wait_up_to};
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

const OWN: Kind = Kind::Basalt(1);
const ID: &str = "00112233445566778899aabbccddeeff00112233";

/// A Sentinel survives any input on its port or hello channel, and its file stays loadable.
#[test]
fn hostile_clients_do_no_damage() {
    let node = Node::start(OWN, &[]);
    let mut sentinel = Node::start_sentinel(OWN, &format!("sentinel monitor group 127.0.0.1 {} 1", node.port));
    let long = "x".repeat(1 << 20);
    let port = node.port.to_string();
    let max = u64::MAX.to_string();
    let words: &[&[&str]] = &[
        &["GET", "key"],
        &["SENTINEL"],
        &["SENTINEL", &long],
        &["SENTINEL", "MASTER", &long],
        &["SENTINEL", "SET", "group", &long, &long],
        &["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", &port, &max, ID],
        &["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", &port, "9223372036854775807", ID],
        &["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", "-1", "-1", &long],
        &["SENTINEL", "IS-MASTER-DOWN-BY-ADDR", "127.0.0.1", &port, "1", "a\nsentinel monitor evil 127.0.0.1 1 1"],
        &["SENTINEL", "SET", "group", "rename-command", "PING", "PING\nsentinel monitor evil 127.0.0.1 1 1"],
        &["SENTINEL", "SET", "group", "rename-command", "PING", "PING"],
        &["SENTINEL", "MONITOR", "a\"b", "127.0.0.1", "1", "1"],
        &["SENTINEL", "MONITOR", "a\nb", "127.0.0.1", "1", "1"],
    ];
    for words in words {
        match sentinel.conn().send(words) {
            Err(e) if !is_gone(&e) => panic!("sending {words:.60?}: {e}"),
            _ => sentinel.assert_healthy(),
        }
    }
    let hellos = [
        "",
        ",,,,,,,",
        &long,
        &format!("127.0.0.1,99999,{ID},1,group,127.0.0.1,{port},1"),
        &format!("127.0.0.1,1,{ID},-1,group,127.0.0.1,{port},-1"),
        &format!("127.0.0.1,1,{ID},{max},group,127.0.0.1,1,{max}"),
        &format!("127.0.0.1,1,{ID},9223372036854775807,group,127.0.0.1,1,9223372036854775807"),
        &format!("127.0.0.1,1,{long},1,group,127.0.0.1,{port},1"),
        &format!("{long},1,{ID},1,group,127.0.0.1,{port},1"),
        &format!("1.1.1.1 1\nsentinel monitor evil 127.0.0.1 1 1,1,{ID},1,group,127.0.0.1,{port},1"),
        &format!("127.0.0.1,1,{ID},1,group,1.1.1.1 1\nsentinel monitor evil 127.0.0.1 1 1,1,1"),
    ];
    for hello in hellos {
        // Some clients of a node may be allowed only to publish.
        node.conn().argv(&["PUBLISH", "__sentinel__:hello", hello]);
        sentinel.conn().argv(&["PUBLISH", "__sentinel__:hello", hello]);
        sentinel.assert_healthy();
    }
    assert_eq!((primary_port(&sentinel), number(&sentinel, "num-other-sentinels")), (node.port, 0));
    sentinel.conn().ok("SENTINEL FLUSHCONFIG");
    sentinel.kill();
    sentinel.restart();
    assert_eq!(sentinel.conn().cmd("SENTINEL MASTERS").items().len(), 1, "{}", sentinel.config_file());
}

#[test]
fn an_application_cannot_pose_as_a_sentinel() {
    let node = Node::start(OWN, &[]);
    let stranger = TcpListener::bind("127.0.0.1:0").expect("a free port");
    stranger.set_nonblocking(true).expect("a socket option");
    let port = stranger.local_addr().expect("an address").port();
    let (peer, dials) = start_fake_node(Behaviour::HangsUp);
    let lines = format!("sentinel monitor group 127.0.0.1 {} 2\nsentinel peers 127.0.0.1:{peer}", node.port);
    let sentinel = Node::start_sentinel(OWN, &lines);
    let publish = format!("PUBLISH __sentinel__:hello 127.0.0.1,{port},{ID},1,group,127.0.0.1,{port},1");
    wait_until("the hello makes the Sentinel dial its listed peer", || {
        node.conn().ok(&publish);
        dials.load(Ordering::Relaxed) > 0
    });

    let mut application = sentinel.conn();
    application.ok("ACL SETUSER app on >app &* +@all -@admin");
    application.ok("AUTH app app");
    let reply = application.cmd(&publish);
    assert!(format!("{reply:?}").contains("NOPERM"), "{reply:?}");

    assert_eq!((primary_port(&sentinel), number(&sentinel, "num-other-sentinels")), (node.port, 0));
    assert!(stranger.accept().is_err(), "the stranger was dialled");
}

/// How a fake node treats a connection.
#[derive(Clone, Copy, Debug)]
enum Behaviour {
    Silent,
    HangsUp,
    /// Answers every request with this text.
    Says(&'static str),
    /// Begins a reply and never ends it.
    Endless,
}

/// Starts a fake node that runs until the test process exits. Returns its port and a connection counter.
fn start_fake_node(manner: Behaviour) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("a bound listener").port();
    let count = Arc::new(AtomicUsize::new(0));
    let connections = Arc::clone(&count);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            count.fetch_add(1, Ordering::SeqCst);
            // Connection errors are expected here.
            thread::spawn(move || drop(serve(stream, manner)));
        }
    });
    (port, connections)
}

fn serve(mut stream: TcpStream, manner: Behaviour) -> std::io::Result<()> {
    let mut input = [0; 4096];
    while stream.read(&mut input)? > 0 {
        match manner {
            Behaviour::Silent => {}
            Behaviour::HangsUp => return Ok(()),
            Behaviour::Says(text) => stream.write_all(text.as_bytes())?,
            Behaviour::Endless => {
                stream.write_all(b"+")?;
                loop {
                    stream.write_all(&[b'x'; 65536])?;
                }
            }
        }
    }
    Ok(())
}

/// Fake nodes are marked down, and harm neither the real node nor the Sentinel.
#[test]
fn fake_nodes_are_marked_down() {
    const LIES: &str = "$94\r\nrole:master\r\nslave0:ip=1.1.1.1 1\x0b\"x,port=1,state=online\r\nslave1:ip=::1\"',port=1,state=online\r\n\r\n";
    let manners = [
        Behaviour::Silent,
        Behaviour::HangsUp,
        Behaviour::Says("HTTP/1.1 400 Bad Request\r\n\r\n"),
        Behaviour::Says("*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n"),
        Behaviour::Says("*2\r\n$5\r\nhello\r\n:1\r\n"),
        Behaviour::Says(LIES),
        Behaviour::Endless,
    ];
    let node = Node::start(OWN, &[]);
    let mut lines = format!("sentinel monitor group 127.0.0.1 {} 1\n", node.port);
    let pretended = manners.map(start_fake_node);
    for (number, (port, _)) in pretended.iter().enumerate() {
        lines += &format!("sentinel monitor none-{number} 127.0.0.1 {port} 1\n");
        lines += &format!("sentinel down-after-milliseconds none-{number} 1000\n");
    }
    let started = Instant::now();
    let mut sentinel = Node::start_sentinel(OWN, &lines);
    wait_up_to(FAILOVER_TIMEOUT, "they are down", || {
        let all = sentinel.conn().cmd("SENTINEL MASTERS").items();
        let is_down = |primary: &&crate::common::Reply| primary.get("flags").expect("flags").text().contains("s_down");
        all.iter().filter(is_down).count() == manners.len()
    });
    wait_until("the real node is well", || field(&sentinel, "flags") == "master");
    for (manner, (_, connections)) in manners.iter().zip(&pretended) {
        let count = connections.load(Ordering::SeqCst);
        // Each of the two connections is made at most once in 50 ms.
        assert!(count <= 40 * (started.elapsed().as_secs() as usize + 1), "{manner:?} was connected to {count} times");
    }
    assert!(sentinel.server().rss() < 256 << 20, "{} bytes", sentinel.server().rss());
    sentinel.conn().ok("SENTINEL FLUSHCONFIG");
    sentinel.kill();
    sentinel.restart();
    assert_eq!(sentinel.conn().cmd("SENTINEL MASTERS").items().len(), manners.len() + 1);
}

/// A Sentinel that voted despite a failed save could vote again after a restart.
#[test]
fn a_vote_that_cannot_be_saved_is_not_given() {
    let (node, dir) = (Node::start(OWN, &[]), TempDir::new());
    let [state, away] = ["state", "away"].map(|name| dir.path().join(name));
    fs::create_dir(&state).expect("a directory");
    let lines =
        format!("sentinel monitor group 127.0.0.1 {} 1\nsentinel state-file {}/file", node.port, state.display());
    let sentinel = Node::start_sentinel(OWN, &lines);
    let vote = || {
        let command = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {} 7 {ID}", node.port);
        sentinel.conn().cmd(&command).items()[1].text()
    };
    fs::rename(&state, &away).expect("it can be moved");
    assert_eq!(vote(), "*");
    fs::rename(&away, &state).expect("and back");
    assert_eq!(vote(), ID);
}
