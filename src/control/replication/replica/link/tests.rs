//! Tests the link against a scripted primary whose replies are split at every byte.

use super::handshake::MAX_FIRST_OFFSET;
use super::*;
use crate::resp::parser::{Limits, Parsed, Parser};

const ID: &str = "0123456789012345678901234567890123456789";
const OTHER_ID: &str = "abcdefabcdefabcdefabcdefabcdefabcdefabcd";

/// Both ends of a link.
struct Peer {
    link: Link,
    now_ms: u64,
    /// Bytes that the primary has sent and the link has not consumed yet.
    input: Vec<u8>,
    /// The commands that the replica has sent, as text.
    sent: Vec<String>,
    done: Vec<Action>,
    payload: Vec<u8>,
    piece: usize,
}

impl Peer {
    fn new(settings: Settings, resume: Option<Position>) -> Peer {
        let mut peer = Peer {
            link: Link::new("primary".into(), 6379, settings, resume, 0),
            now_ms: 0,
            input: Vec::new(),
            sent: Vec::new(),
            done: Vec::new(),
            payload: Vec::new(),
            piece: usize::MAX,
        };
        peer.tick(0);
        assert_eq!(peer.take_done(), [Action::Connect]);
        peer.handle(Event::Connected);
        assert_eq!(peer.take_sent(), ["PING"]);
        peer
    }

    fn handle(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        self.link.handle(event, self.now_ms, &mut actions);
        self.note(actions);
    }

    fn note(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send(bytes) => self.sent.extend(commands(&bytes)),
                Action::Payload(range) => self.payload.extend_from_slice(&self.input[range]),
                action => self.done.push(action),
            }
        }
    }

    fn tick(&mut self, ms: u64) {
        self.now_ms += ms;
        self.handle(Event::Tick { applied: 77 });
    }

    /// Delivers bytes from the primary, in pieces.
    fn receive(&mut self, bytes: impl AsRef<[u8]>) {
        for piece in bytes.as_ref().chunks(self.piece) {
            self.input.extend_from_slice(piece);
            while self.link.takes_input() {
                let mut actions = Vec::new();
                let consumed = self.link.handle(Event::Input(&self.input), self.now_ms, &mut actions);
                self.note(actions);
                self.input.drain(..consumed);
                if consumed == 0 {
                    break;
                }
            }
        }
    }

    fn take_sent(&mut self) -> Vec<String> {
        std::mem::take(&mut self.sent)
    }

    fn take_done(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.done)
    }

    /// Goes through the handshake up to PSYNC.
    fn run_handshake(&mut self) -> String {
        self.receive("+PONG\r\n");
        let questions = self.take_sent().len();
        for _ in 0..questions {
            self.receive("+OK\r\n");
        }
        self.take_sent().pop().expect("PSYNC")
    }
}

fn commands(mut bytes: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let mut parser = Parser::default();
        let consumed = match parser.parse(bytes, &Limits::default()).expect("a valid command") {
            Parsed::Command { consumed } => {
                let words = parser.args(bytes).iter_from(0).map(|word| String::from_utf8_lossy(word).into_owned());
                found.push(words.collect::<Vec<_>>().join(" "));
                consumed
            }
            Parsed::Nothing { consumed } => {
                found.push(String::new());
                consumed
            }
            other => panic!("{other:?}"),
        };
        bytes = &bytes[consumed..];
    }
    found
}

fn settings() -> Settings {
    Settings { timeout_ms: 60_000, listening_port: 7000, version: "7.2.4".into(), ..Settings::default() }
}

fn position(offset: u64) -> Position {
    Position { id: ID.into(), offset }
}

#[test]
fn the_handshake_identifies_the_replica_and_awaits_each_reply() {
    let mut peer = Peer::new(
        Settings {
            credentials: Some(Credentials { user: "repl".into(), password: "secret".into() }),
            announce_ip: "10.0.0.9".into(),
            frames: true,
            ..settings()
        },
        None,
    );
    peer.piece = 1;
    peer.receive("-NOAUTH Authentication required.\r\n");
    assert_eq!(
        peer.take_sent(),
        [
            "AUTH repl secret",
            "REPLCONF listening-port 7000",
            "REPLCONF ip-address 10.0.0.9",
            "REPLCONF capa eof capa psync2 capa basalt-frames capa basalt-pieces",
            "REPLCONF version 7.2.4"
        ]
    );
    peer.receive("+OK\r\n-ERR unknown\r\n\r\n+OK\r\n+OK\r\n");
    assert_eq!(peer.take_sent(), [""; 0]);
    peer.receive("-ERR Unrecognized REPLCONF option: version\r\n");
    assert_eq!(peer.take_sent(), ["PSYNC ? -1"]);
    assert_eq!(peer.link.state(), LinkState::Handshake);
}

#[test]
fn a_full_resync_with_an_eof_mark_may_be_split_at_any_byte() {
    let mark = "m".repeat(40);
    let answer = format!("\n\n+FULLRESYNC {ID} 4711\r\n\n$EOF:{mark}\r\nREDIS body{mark}*1\r\n$4\r\nPING\r\n");
    for piece in 1..answer.len() {
        let mut peer = Peer::new(settings(), None);
        assert_eq!(peer.run_handshake(), "PSYNC ? -1");
        peer.piece = piece;
        peer.receive(&answer);
        assert_eq!(
            peer.take_done(),
            [Action::FullResync(Some(position(4711))), Action::Begin { size: None }, Action::End],
            "pieces of {piece}"
        );
        assert_eq!(peer.payload, b"REDIS body");
        assert_eq!(peer.input, b"*1\r\n$4\r\nPING\r\n");
        assert_eq!((peer.link.state(), peer.link.sync_progress()), (LinkState::Sync, Some((0, 10))));
        peer.handle(Event::Installed { held_to: None });
        assert_eq!(peer.take_sent(), ["REPLCONF ACK 4711"]);
        assert_eq!((peer.link.state(), peer.link.resume.clone()), (LinkState::Connected, Some(position(4711))));
    }
}

#[test]
fn a_full_resync_with_a_length_prefix() {
    let mut peer = Peer::new(settings(), Some(position(10)));
    assert_eq!(peer.run_handshake(), format!("PSYNC {ID} 11"));
    peer.receive(format!("+FULLRESYNC {OTHER_ID} 0\r\n$5\r\nhel"));
    assert_eq!(peer.link.sync_progress(), Some((5, 3)));
    peer.receive("lo*");
    assert_eq!(peer.payload, b"hello");
    assert_eq!(peer.input, b"*");
    assert_eq!(peer.take_done().last(), Some(&Action::End));
}

/// The initial offset must leave room for the stream to grow.
#[test]
fn an_offset_too_close_to_overflow_is_rejected() {
    for (offset, taken) in [(MAX_FIRST_OFFSET, true), (MAX_FIRST_OFFSET + 1, false), (u64::MAX, false)] {
        let mut peer = Peer::new(settings(), None);
        peer.run_handshake();
        peer.take_done();
        peer.receive(format!("+FULLRESYNC {ID} {offset}\r\n"));
        assert_eq!(peer.take_done(), [Action::FullResync(taken.then(|| position(offset)))], "{offset}");
    }
}

#[test]
fn a_partial_resync_may_change_the_id() {
    for (answer, new_id) in [
        ("+CONTINUE\r\n".to_owned(), None),
        (format!("+CONTINUE {ID}\r\n"), None),
        (format!("+CONTINUE {OTHER_ID}\r\n"), Some(OTHER_ID.to_owned())),
    ] {
        let mut peer = Peer::new(settings(), Some(position(99)));
        assert_eq!(peer.run_handshake(), format!("PSYNC {ID} 100"));
        peer.piece = 1;
        peer.receive(answer + "*1\r\n");
        assert_eq!(peer.take_done(), [Action::Continue { new_id }]);
        assert!(peer.link.is_streaming());
        assert_eq!(peer.input, b"*1\r\n");
        assert_eq!(peer.take_sent(), [""; 0]);
        peer.tick(ACK_INTERVAL_MS);
        assert_eq!(peer.take_sent(), ["REPLCONF ACK 77"]);
        peer.handle(Event::Acknowledge { applied: 80 });
        peer.tick(ACK_INTERVAL_MS - 1);
        assert_eq!(peer.take_sent(), ["REPLCONF ACK 80"]);
    }
}

#[test]
fn syncs_of_the_file_are_acknowledged_until_they_reach_the_requested_offset() {
    let mut peer = Peer::new(settings(), Some(position(99)));
    peer.run_handshake();
    peer.receive("+CONTINUE\r\n");
    peer.handle(Event::Saved { applied: 110, saved_to: Some(100) });
    assert_eq!(peer.take_sent(), [""; 0]);
    peer.handle(Event::Acknowledge { applied: 120 });
    for offset in [110, 120, 130] {
        peer.handle(Event::Saved { applied: 130, saved_to: Some(offset) });
    }
    let expected = ["REPLCONF ACK 120 FACK 100", "REPLCONF ACK 130 FACK 110", "REPLCONF ACK 130 FACK 120"];
    assert_eq!(peer.take_sent(), expected);
}

#[test]
fn a_primary_that_is_not_ready_is_asked_again() {
    for answer in [
        "-NOMASTERLINK Can't SYNC while not connected with my master\r\n",
        "-LOADING later\r\n",
        "-BUSY a script\r\n",
        "-MASTERDOWN\r\n",
    ] {
        let mut peer = Peer::new(settings(), None);
        peer.run_handshake();
        peer.receive(answer);
        assert_eq!(peer.take_done(), [Action::Close]);
        peer.tick(RETRY_MS - 1);
        assert_eq!(peer.take_done(), []);
        peer.tick(1);
        assert_eq!(peer.take_done(), [Action::Connect]);
    }
}

#[test]
fn a_primary_without_psync_still_sends_its_snapshot() {
    let mut peer = Peer::new(settings(), None);
    peer.run_handshake();
    peer.receive("-ERR unknown command 'PSYNC'\r\n");
    assert_eq!(peer.take_sent(), ["SYNC"]);
    assert_eq!(peer.take_done(), [Action::FullResync(None)]);
    peer.receive("\n$2\r\nab");
    assert_eq!(peer.take_done(), [Action::Begin { size: Some(2) }, Action::End]);
    peer.handle(Event::Installed { held_to: None });
    peer.tick(5 * ACK_INTERVAL_MS);
    assert_eq!(peer.take_sent(), [""; 0], "it would not understand an offset");
    assert_eq!(peer.link.resume, None);
}

#[test]
fn a_bad_reply_ends_the_attempt() {
    let refused = |bytes: &str, settings: Settings| {
        let mut peer = Peer::new(settings, None);
        peer.receive(bytes);
        assert_eq!(peer.take_done().last(), Some(&Action::Close), "{bytes:?}");
        assert_eq!(peer.link.state(), LinkState::Connect);
    };
    refused("-ERR max number of clients reached\r\n", settings());
    refused("-WRONGPASS no\r\n", settings());
    refused(&"x".repeat(MAX_LINE_BYTES + 1), settings());
    let credentials = Some(Credentials { user: Vec::new(), password: "x".into() });
    refused("+PONG\r\n-WRONGPASS no\r\n", Settings { credentials, ..settings() });
    for announcement in ["-ERR no\r\n", "+OK\r\n", "$x\r\n", "$EOF:short\r\n", "$-1\r\n"] {
        refused(&format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {ID} 1\r\n{announcement}"), settings());
    }
}

#[test]
fn a_silent_primary_times_out_in_every_state() {
    let limit = settings().timeout_ms;
    let quiet = |stage: &[&str]| {
        let mut peer = Peer::new(settings(), Some(position(5)));
        for part in stage {
            peer.receive(part);
        }
        peer.take_done();
        peer.tick(limit);
        assert_eq!(peer.take_done(), [], "after {stage:?}");
        peer.tick(1);
        // If the stream was already established, the link reconnects at once.
        let resumes = stage.contains(&"+CONTINUE\r\n").then_some(Action::Connect);
        let expected: Vec<Action> = std::iter::once(Action::Close).chain(resumes).collect();
        assert_eq!(peer.take_done(), expected, "after {stage:?}");
    };
    let greeted = "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n";
    quiet(&[]);
    quiet(&["+PONG\r\n"]);
    quiet(&[greeted]);
    quiet(&[greeted, "+CONTINUE\r\n"]);
    quiet(&[greeted, "+FULLRESYNC ", ID, " 1\r\n"]);
    quiet(&[greeted, "+FULLRESYNC ", ID, " 1\r\n", "$10\r\nabc"]);
    let mut peer = Peer::new(settings(), None);
    peer.receive(format!("{greeted}+FULLRESYNC {ID} 1\r\n$1\r\na"));
    peer.take_done();
    peer.take_sent();
    peer.tick(3 * limit);
    assert_eq!(peer.take_done(), [], "loading may take its time");
    assert_eq!(peer.take_sent(), [""], "but says that it lives");
}

#[test]
fn a_lost_stream_is_resumed_at_once_and_a_lost_snapshot_after_a_pause() {
    let mut peer = Peer::new(settings(), Some(position(5)));
    peer.run_handshake();
    peer.receive("+CONTINUE\r\n");
    peer.take_done();
    peer.handle(Event::Ended(None));
    assert_eq!((peer.take_done(), peer.link.down_since_ms), (vec![Action::Close, Action::Connect], Some(0)));
    peer.link.resume = Some(position(50));
    peer.handle(Event::Connected);
    peer.take_sent();
    assert_eq!(peer.run_handshake(), format!("PSYNC {ID} 51"));
    peer.receive(format!("+FULLRESYNC {ID} 1\r\n$10\r\nabc"));
    peer.take_done();
    peer.handle(Event::Ended(Some("reset")));
    assert_eq!(peer.take_done(), [Action::Close]);
    peer.tick(RETRY_MS - 1);
    assert_eq!(peer.take_done(), []);
    peer.tick(1);
    assert_eq!(peer.take_done(), [Action::Connect]);
}

#[test]
fn a_fully_received_snapshot_is_loaded_after_a_disconnect() {
    let mut peer = Peer::new(settings(), None);
    peer.run_handshake();
    peer.receive(format!("+FULLRESYNC {ID} 9\r\n$3\r\nabc"));
    peer.take_done();
    peer.handle(Event::Ended(Some("reset")));
    peer.tick(100 * RETRY_MS);
    assert_eq!((peer.take_done(), peer.link.state()), (vec![Action::HangUp], LinkState::Sync));
    peer.handle(Event::Installed { held_to: None });
    assert_eq!((peer.take_done(), peer.take_sent()), (vec![Action::Close, Action::Connect], Vec::new()));
    peer.handle(Event::Connected);
    peer.take_sent();
    assert_eq!(peer.run_handshake(), format!("PSYNC {ID} 10"));
}

#[test]
fn a_failover_is_asked_for_once() {
    for (answer, accepted) in [("+CONTINUE\r\n", true), ("-ERR no\r\n", false), ("-LOADING\r\n", false)] {
        let mut peer = Peer::new(settings(), Some(position(5)));
        peer.link.failover = true;
        assert_eq!(peer.run_handshake(), format!("PSYNC {ID} 6 FAILOVER"));
        peer.receive(answer);
        assert!(peer.take_done().contains(&Action::Failover { accepted }));
        assert!(!peer.link.failover);
    }
}

/// Reports the stream as impossible to apply, and returns the delay until the link requests a full sync.
fn refuse_stream_and_measure_retry_delay(peer: &mut Peer) -> u64 {
    peer.handle(Event::Refused("it has sent the command 'TS.DEL'"));
    assert_eq!(peer.take_done(), [Action::Close]);
    assert!(peer.link.refused.as_ref().is_some_and(|reason| reason.contains("TS.DEL")));
    let from_ms = peer.now_ms;
    while peer.take_done().is_empty() {
        peer.tick(RETRY_MS);
    }
    peer.handle(Event::Connected);
    peer.take_sent();
    assert_eq!(peer.run_handshake(), "PSYNC ? -1");
    peer.now_ms - from_ms
}

fn install(peer: &mut Peer) {
    peer.receive(format!("+FULLRESYNC {ID} 90\r\n$3\r\nabc"));
    peer.handle(Event::Installed { held_to: None });
    assert!(peer.link.is_streaming() && peer.link.refused.is_none());
    peer.take_done();
    peer.take_sent();
}

#[test]
fn a_stream_that_cannot_be_followed_is_not_asked_for_again() {
    let mut peer = Peer::new(settings(), Some(position(5)));
    peer.run_handshake();
    peer.receive("+CONTINUE\r\n");
    peer.take_done();
    assert_eq!(refuse_stream_and_measure_retry_delay(&mut peer), REFUSED_PAUSE_MS);
    // The stream is not requested again even if the snapshot fails to arrive.
    peer.handle(Event::Ended(None));
    peer.tick(RETRY_MS);
    assert_eq!(peer.take_done(), [Action::Close, Action::Connect]);
    peer.handle(Event::Connected);
    peer.take_sent();
    assert_eq!(peer.run_handshake(), "PSYNC ? -1");
    install(&mut peer);
    assert_eq!(refuse_stream_and_measure_retry_delay(&mut peer), 2 * REFUSED_PAUSE_MS, "it comes again and again");
    install(&mut peer);
    assert_eq!(refuse_stream_and_measure_retry_delay(&mut peer), 4 * REFUSED_PAUSE_MS);
    install(&mut peer);
    peer.now_ms += 4 * REFUSED_PAUSE_MS + 1;
    assert_eq!(refuse_stream_and_measure_retry_delay(&mut peer), REFUSED_PAUSE_MS, "it was fine for a while");
}
