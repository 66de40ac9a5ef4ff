//! An invalidation comes before everything else that its write causes, wherever the keys and the clients are.

use super::harness::{Client, flush_message, keys_of, launch, on_all_servers};
use crate::common::conn::{Reply, encode, wait_readable};
use crate::common::{Launch, Server, WAIT_TIMEOUT, info_number, wait_until};

/// Readers and writers, enough for one of each on every shard.
const CLIENTS: usize = 4;

/// The ways to run two commands as one. The second word of each command is its key or channel.
#[derive(Clone, Copy, Debug)]
enum Atomic {
    Block,
    ScriptWithKeys,
    ScriptWithoutKeys,
}

const ATOMIC: [Atomic; 3] = [Atomic::Block, Atomic::ScriptWithKeys, Atomic::ScriptWithoutKeys];

fn run(writer: &mut Client, how: Atomic, commands: [&str; 2]) {
    let calls = commands.map(|line| format!("redis.call('{}');", line.replace(' ', "','"))).concat();
    let names = commands.map(|line| line.split(' ').nth(1).expect("a key")).join(" ");
    let lines = match how {
        Atomic::Block => ["MULTI", commands[0], commands[1], "EXEC"].map(str::to_owned).to_vec(),
        Atomic::ScriptWithKeys => vec![format!("EVAL {calls} 2 {names}")],
        Atomic::ScriptWithoutKeys => vec![format!("EVAL {calls} 0")],
    };
    lines.iter().for_each(|line| drop(writer.ok(line)));
}

/// Runs `round` for each reader, each writer and each way to write, with a key name of its own.
fn rounds(server: &Server, readers: &mut [Client], mut round: impl FnMut(&mut Client, &mut Client, Atomic, &str)) {
    let mut writers: Vec<Client> = (0..CLIENTS).map(|_| Client::resp2(server)).collect();
    for (r, reader) in readers.iter_mut().enumerate() {
        for (w, writer) in writers.iter_mut().enumerate() {
            for how in ATOMIC {
                round(reader, writer, how, &format!("key:{r}:{w}:{how:?}"));
            }
        }
    }
}

fn readers(server: &Server, how: &str) -> Vec<Client> {
    (0..CLIENTS).map(|_| Client::tracking(server, how)).collect()
}

fn subscribe(client: &mut Client, channel: &str) {
    client.send(&format!("SUBSCRIBE {channel}"));
    client.push();
}

/// Fails unless the invalidation of `key` has come before the last reply.
#[track_caller]
fn assert_invalidated(reader: &mut Client, key: &str) {
    let push = reader.pushes.pop_front().unwrap_or_else(|| panic!("the reply came before the invalidation of {key}"));
    assert_eq!(keys_of(&push), [key]);
}

fn send_together(client: &mut Client, lines: &[String]) {
    let bytes: Vec<u8> = lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
    client.conn.send_raw(&bytes).expect("a server that reads");
}

#[test]
fn before_the_job_of_a_blocked_client() {
    on_all_servers(|server, _| {
        rounds(server, &mut readers(server, ""), |reader, writer, how, key| {
            reader.ok(&format!("GET {key}"));
            reader.send(&format!("BLPOP jobs:{key} 0"));
            wait_until("it is blocked", || info_number(&mut writer.conn, "blocked_clients") == 1);
            run(writer, how, [&format!("LPUSH jobs:{key} job"), &format!("SET {key} new")]);
            reader.reply();
            assert_invalidated(reader, key);
        });
    });
}

#[test]
fn before_a_published_message() {
    on_all_servers(|server, _| {
        rounds(server, &mut readers(server, ""), |reader, writer, how, key| {
            subscribe(reader, key);
            reader.ok(&format!("GET {key}"));
            run(writer, how, [&format!("SET {key} new"), &format!("PUBLISH {key} changed")]);
            assert_eq!(reader.next_invalidation(), [key]);
            assert_eq!(reader.push().items()[2].text(), "changed");
        });
    });
}

#[test]
fn before_a_keyspace_event() {
    on_all_servers(|server, _| {
        server.conn().ok("CONFIG SET notify-keyspace-events K$");
        rounds(server, &mut readers(server, ""), |reader, writer, how, key| {
            subscribe(reader, &format!("__keyspace@0__:flag:{key}"));
            reader.ok(&format!("GET {key}"));
            run(writer, how, [&format!("SET {key} new"), &format!("SET flag:{key} 1")]);
            assert_eq!(reader.next_invalidation(), [key]);
            assert_eq!(reader.push().items()[2].text(), "set");
        });
    });
}

#[test]
fn before_a_message_to_the_target_of_a_redirection() {
    on_all_servers(|server, _| {
        let mut trackers: Vec<Client> = (0..CLIENTS - 1).map(|_| Client::resp2(server)).collect();
        let mut targets: Vec<Client> = (0..CLIENTS).map(|_| Client::resp3(server)).collect();
        rounds(server, &mut targets, |target, writer, how, key| {
            subscribe(target, key);
            trackers.rotate_left(1);
            trackers[0].ok(&format!("CLIENT TRACKING ON REDIRECT {}", target.id()));
            trackers[0].ok(&format!("GET {key}"));
            run(writer, how, [&format!("SET {key} new"), &format!("PUBLISH {key} changed")]);
            assert_eq!(target.next_invalidation(), [key]);
            assert_eq!(target.push().items()[2].text(), "changed");
        });
    });
}

/// The reader polls another key during the write, so its replies are in flight when the invalidation arrives.
#[test]
fn before_a_reply_that_shows_the_write() {
    on_all_servers(|server, _| {
        let mut number = 0;
        rounds(server, &mut readers(server, "OPTIN"), |reader, writer, how, key| {
            // The key is read in a block or alone, and the flag in each way that a reply can take.
            number += 1;
            let get = format!("GET {key}");
            let read: &[&str] = if number % 5 < 2 { &["MULTI", &get, "EXEC"] } else { &[&get] };
            ["CLIENT CACHING yes"].iter().chain(read).for_each(|line| drop(reader.ok(line)));
            let poll = match number % 4 {
                0 => vec![format!("GET flag:{key}"); 4],
                1 => vec![format!("MGET flag:{key} a b")],
                2 => vec!["MULTI".to_owned(), format!("GET flag:{key}"), "EXEC".to_owned()],
                _ => vec![format!("EVAL return(redis.call('GET',KEYS[1])) 1 flag:{key}")],
            };
            std::thread::scope(|scope| {
                scope.spawn(|| run(writer, how, [&format!("SET flag:{key} raised"), &format!("SET {key} new")]));
                let mut is_raised = false;
                while !is_raised {
                    send_together(reader, &poll);
                    for _ in &poll {
                        if format!("{:?}", reader.reply()).contains("raised") && !is_raised {
                            is_raised = true;
                            assert_invalidated(reader, key);
                        }
                    }
                }
            });
        });
    });
}

#[test]
fn before_the_reply_to_a_command_that_is_sent_after_the_write() {
    on_all_servers(|server, _| {
        for mode in ["", "BCAST PREFIX key:"] {
            rounds(server, &mut readers(server, mode), |reader, writer, how, key| {
                reader.ok(&format!("GET {key}"));
                // Discard the invalidations caused by the other readers' rounds.
                reader.pushes.clear();
                run(writer, how, [&format!("SET {key} new"), &format!("SET other:{key} new")]);
                reader.ok("PING");
                assert_invalidated(reader, key);
                writer.ok("FLUSHALL");
                reader.ok("PING");
                assert_eq!(reader.pushes.pop_front(), Some(flush_message()));
            });
        }
    });
}

#[test]
fn of_a_clients_own_write_before_its_next_reply() {
    on_all_servers(|server, _| {
        let mut client = Client::tracking(server, "");
        for key in (0..12).map(|n| format!("key:{n}")) {
            for write in [format!("SET {key} new"), format!("MSET {key} new a 1 b 2")] {
                send_together(&mut client, &[format!("GET {key}"), write, "PING".to_owned()]);
                let [_, written, push, pong] = [(); 4].map(|()| client.conn.read().expect("a reply"));
                assert_eq!((written.text(), pong.text()), ("OK".to_owned(), "PONG".to_owned()));
                assert_eq!(keys_of(&push), [key.as_str()]);
            }
        }
    });
}

/// Redis 7.0 does not track keys that a script has not declared, so this runs only on Basalt.
#[test]
fn a_key_that_is_read_after_a_write_in_one_block_or_script_stays_tracked() {
    for shards in ["1", "4"] {
        let server = &launch(Launch::basalt(), shards);
        let (mut client, mut other) = (Client::tracking(server, "NOLOOP"), Client::resp2(server));
        for (n, how) in ATOMIC.into_iter().cycle().take(24).enumerate() {
            let key = format!("key:{n}");
            run(&mut client, how, [&format!("MSET {key} own a 1 b 2"), &format!("GET {key}")]);
            other.ok(&format!("SET {key} new"));
            assert_eq!(client.cmd("PING"), Reply::Simple(b"PONG".to_vec()));
            assert_invalidated(&mut client, &key);
        }
    }
}

/// With an output limit, the client is not postponed, so only the end of the send can prompt the invalidation.
#[test]
fn an_invalidation_that_meets_full_output_follows_it_without_a_further_command() {
    let server = Server::basalt(&["--shards", "1", "--client-output-buffer-limit", "normal 1gb 0 0"]);
    let (mut reader, mut writer) = (server.conn(), server.conn());
    for line in ["HELLO 3", "SETRANGE large 100000000 x", "CLIENT TRACKING ON", "GET cached"] {
        reader.ok(line);
    }
    reader.send(&["GET", "large"]).unwrap();
    assert_eq!(wait_readable(&[reader.fd()], WAIT_TIMEOUT).unwrap(), [true]);
    writer.ok("SET cached new");
    assert!(matches!(reader.read().unwrap(), Reply::Bulk(_)));
    assert_eq!(reader.read().unwrap(), Reply::Push(vec![Reply::Bulk(b"invalidate".to_vec()), Reply::Null]));
}
