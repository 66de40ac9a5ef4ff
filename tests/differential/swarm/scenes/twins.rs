//! A scene's connection to the primary, and its twin to a Redis that gets the same commands.

use std::sync::Arc;

use crate::common::conn::encode;
use crate::common::{Conn, Launch, Reply, Rng, Server};
use crate::differential::generator::{Args, words};
use crate::differential::runner::show_args;
use crate::differential::swarm::client::excerpts;
use crate::differential::swarm::nodes::{Node, Nodes, common_directives};
use crate::differential::swarm::templates::is_unordered;

const SLOTS: usize = 16384;

pub(super) struct Twins<'a> {
    pub nodes: &'a Nodes<'a>,
    conns: [Conn; 2],
    redis: Arc<Server>,
}

impl<'a> Twins<'a> {
    pub(super) fn start(nodes: &'a Nodes<'a>) -> Twins<'a> {
        let redis = Launch::redis().config("node.conf", &common_directives(nodes.plan)).start();
        Twins::connect(nodes, Arc::new(redis))
    }

    /// Returns new connections to the same servers.
    pub(super) fn another(&self) -> Twins<'a> {
        Twins::connect(self.nodes, self.redis.clone())
    }

    fn connect(nodes: &'a Nodes<'a>, redis: Arc<Server>) -> Twins<'a> {
        Twins { nodes, conns: [nodes.primary().try_conn().expect("a node"), redis.conn()], redis }
    }

    /// Runs a pipeline on both servers, and compares the replies.
    pub(super) fn run(&mut self, commands: &[Args]) {
        let bytes: Vec<u8> = commands.iter().flat_map(|args| encode(args)).collect();
        self.conns.iter_mut().for_each(|conn| conn.send_raw(&bytes).expect("the server reads"));
        let mut queued = Vec::new();
        for args in commands {
            let mut replies = self.conns.each_mut().map(|conn| conn.read().expect("a reply"));
            replies.iter_mut().for_each(|reply| sort_unordered(reply, args, &queued));
            if args[0] == b"MULTI" {
                queued.clear();
            } else {
                queued.push(args);
            }
            if replies[0] != replies[1] {
                let [received, expected] = excerpts([&format!("{:?}", replies[0]), &format!("{:?}", replies[1])]);
                panic!("a wrong reply to {:.300}\n  expected {expected}\n  received {received}", show_args(args));
            }
        }
    }

    /// Runs the commands that semicolons separate.
    pub(super) fn run_lines(&mut self, lines: &str) {
        self.run(&lines.split_terminator(';').map(words).collect::<Vec<_>>());
    }

    /// Runs a command on the primary alone.
    pub(super) fn ask(&mut self, line: &str) -> Reply {
        self.conns[0].ok(line)
    }

    pub(super) fn expected_digest(&mut self) -> Reply {
        self.conns[1].ok("DEBUG DIGEST")
    }

    #[track_caller]
    pub(super) fn assert_equal(&mut self, node: &Node) {
        assert_eq!(node.cmd("DEBUG DIGEST"), self.expected_digest(), "port {} differs from Redis", node.port);
    }

    /// Gives the primary's shards random ranges of slots, and a few single slots. The node may refuse that.
    pub(super) fn move_slots(&mut self, rng: &mut Rng) {
        let shards = self.nodes.plan.shards[self.nodes.primary_index()];
        let end = |_| if rng.chance(5) { rng.pick(&[0, SLOTS]) } else { rng.below(SLOTS) };
        let mut ends: Vec<usize> = (1..shards).map(end).chain([0, SLOTS]).collect();
        ends.sort_unstable();
        let counts: String = ends.windows(2).map(|pair| format!(" {}", pair[1] - pair[0])).collect();
        let pins: String =
            (0..rng.pick(&[0, 0, 8])).map(|_| format!(" {} {}", rng.below(SLOTS), rng.below(shards))).collect();
        self.conns[0].cmd(&format!("DEBUG CORE-SLOTS{counts} PIN{pins}"));
    }
}

/// `queued` has the commands since the last MULTI.
fn sort_unordered(reply: &mut Reply, args: &Args, queued: &[&Args]) {
    let Reply::Array(items) = reply else { return };
    if is_unordered(args) {
        items.sort();
    } else if args[0] == b"EXEC" {
        items.iter_mut().zip(queued).for_each(|(item, args)| sort_unordered(item, args, &[]));
    }
}
