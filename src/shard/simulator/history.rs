//! Checks a history of client operations for strict serialisability: could a single shard have given the same replies?
//!
//! The log must have each operation's writes together, and after the writes that had taken effect when it began. It
//! thus gives the order of the writers on each key. Writers of different keys may be logged in either order while they
//! overlap, even if a reader has seen one without the other.
//!
//! The checker runs the writers in log order, and each reader as soon as its reply matches. If that leaves a reader
//! without a place, it tries again with a writer of that reader's keys delayed until after the reader.

use std::collections::{BTreeSet, VecDeque};

use super::world::{Peer, World};

/// Maximum sets of delays that are tried. Nearly every valid history needs no delay, and the others need one or two.
const MAX_ATTEMPTS: usize = 300;

/// The commands that a client sent in one go, with their timing and reply.
#[derive(Debug)]
pub(super) struct Operation {
    pub commands: String,
    pub keys: Vec<String>,
    /// The earlier operations that must take effect first, even if they have not returned yet.
    pub after: Vec<usize>,
    pub invoked: usize,
    /// When the operation returned. `None` if it is in flight or its client has disconnected.
    pub returned: Option<usize>,
    pub reply: Option<String>,
}

impl Operation {
    fn has_returned_before(&self, other: &Operation) -> bool {
        self.returned.is_some_and(|returned| returned < other.invoked)
    }

    fn shares_a_key(&self, other: &Operation) -> bool {
        let uses_all =
            |operation: &Operation| operation.commands.contains("DBSIZE") || operation.commands.contains("FLUSH");
        uses_all(self) || uses_all(other) || self.keys.iter().any(|key| other.keys.contains(key))
    }

    /// Returns whether the reply has a value that the operation `writer` wrote.
    fn has_seen(&self, writer: usize) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.contains(&format!("#{writer};")))
    }

    /// Returns the commands and the reply of an operation that is not in the log, unless it must have written. A MULTI
    /// block aborted by WATCH counts as discarded.
    fn as_read(&self) -> Option<(String, String)> {
        let reply = self.reply.clone()?;
        if let Some(before) = reply.strip_suffix("*-1 ") {
            return Some((self.commands.replace("EXEC", "DISCARD"), format!("{before}+OK ")));
        }
        let writes = ["SET", "APPEND"].iter().any(|command| self.commands.contains(command));
        // A DEL that is not in the log has found no key, which EXISTS can confirm without changing anything.
        (!writes).then(|| (self.commands.replace("DEL", "EXISTS"), reply))
    }
}

/// Pairs of a reader and a writer that is to run after it.
type Delays = BTreeSet<(usize, usize)>;

/// Checks that a single shard running these operations serially gives the same replies, each between its call and its
/// return. `operations` are in call order, and `written` lists the writers in log order. The error describes the
/// mismatch.
pub(super) fn check(operations: &[Operation], written: &[usize]) -> Result<(), String> {
    let history = History { operations, written };
    history.check_log()?;
    let world = World::new(1);
    let mut shard = SingleShard { client: world.connect(0), world, history, left: Vec::new() };
    let (mut queue, mut known) = (VecDeque::from([Delays::new()]), BTreeSet::new());
    let mut first_stuck = None;
    for _ in 0..MAX_ATTEMPTS {
        let Some(delays) = queue.pop_front() else { break };
        shard.run(&delays)?;
        if shard.left.is_empty() {
            return Ok(());
        }
        let stuck: Vec<usize> = shard.left.iter().copied().filter(|number| shard.is_next_reader(*number)).collect();
        for (reader, writer) in stuck.iter().flat_map(|reader| written.iter().rev().map(|writer| (*reader, *writer))) {
            if !shard.left.contains(&writer) && history.may_have_overwritten(writer, reader) {
                let more: Delays = delays.iter().copied().chain([(reader, writer)]).collect();
                queue.extend(known.insert(more.clone()).then_some(more));
            }
        }
        first_stuck.get_or_insert(stuck);
    }
    let verdict = if queue.is_empty() { "fit nowhere" } else { UNDECIDED };
    Err(format!("operations {:?} {verdict}", first_stuck.unwrap_or_default()))
}

/// A part of the error if the checker has given up.
pub(super) const UNDECIDED: &str = "fit in none of the orders tried";

#[derive(Clone, Copy)]
struct History<'a> {
    operations: &'a [Operation],
    written: &'a [usize],
}

impl History<'_> {
    fn precedes(self, earlier: usize, later: usize) -> bool {
        let later = &self.operations[later];
        later.after.contains(&earlier) || self.operations[earlier].has_returned_before(later)
    }

    fn may_have_overwritten(self, writer: usize, reader: usize) -> bool {
        let read = &self.operations[reader];
        read.shares_a_key(&self.operations[writer]) && !read.has_seen(writer) && !self.precedes(writer, reader)
    }

    fn check_log(self) -> Result<(), String> {
        for (at, &writer) in self.written.iter().enumerate() {
            let shown = self.operations.iter().filter(|operation| operation.has_seen(writer));
            let first_shown = shown.min_by_key(|operation| operation.returned.unwrap_or(usize::MAX));
            for &before in &self.written[..at] {
                if before == writer {
                    return Err(format!("the writes of operation {writer} are not together in the log"));
                }
                let was_shown = first_shown.is_some_and(|reader| reader.has_returned_before(&self.operations[before]));
                if was_shown || self.precedes(writer, before) {
                    return Err(format!("operation {writer} is logged after operation {before}"));
                }
            }
        }
        Ok(())
    }
}

/// The single reference shard, and the operations that it has not run yet.
struct SingleShard<'a> {
    world: World,
    client: Peer,
    history: History<'a>,
    left: Vec<usize>,
}

impl SingleShard<'_> {
    /// Starts from an empty shard, and runs operations until none can come next.
    fn run(&mut self, delays: &Delays) -> Result<(), String> {
        let History { operations, written } = self.history;
        self.answer("FLUSHALL ASYNC");
        self.left =
            (0..operations.len()).filter(|at| operations[*at].reply.is_some() || written.contains(at)).collect();
        loop {
            self.serve_readers();
            let Some(writer) = self.next_writer(delays) else { return Ok(()) };
            self.left.retain(|other| *other != writer);
            // The reply depends only on the earlier writers of its keys, whose order no delay changes.
            let expected = self.answer(&operations[writer].commands);
            if operations[writer].reply.as_ref().is_some_and(|reply| *reply != expected) {
                return Err(format!("operation {writer} was to be answered {expected}"));
            }
        }
    }

    /// Runs the readers whose replies match the current state. Running them as early as possible leaves the most
    /// freedom for later ones.
    fn serve_readers(&mut self) {
        for number in self.left.clone() {
            if self.is_next_reader(number)
                && let Some((commands, reply)) = self.history.operations[number].as_read()
                && self.answer(&commands) == reply
            {
                self.left.retain(|other| *other != number);
            }
        }
    }

    fn next_writer(&self, delays: &Delays) -> Option<usize> {
        let History { operations, written } = self.history;
        let mut skipped: Vec<usize> = Vec::new();
        for &writer in written.iter().filter(|writer| self.left.contains(writer)) {
            let is_delayed = delays.iter().any(|(reader, delayed)| *delayed == writer && self.left.contains(reader));
            let follows_skipped = skipped.iter().any(|other| operations[*other].shares_a_key(&operations[writer]));
            if !is_delayed && !follows_skipped && self.is_next(writer) {
                return Some(writer);
            }
            skipped.push(writer);
        }
        None
    }

    fn is_next_reader(&self, number: usize) -> bool {
        !self.history.written.contains(&number) && self.is_next(number)
    }

    /// Returns whether all operations that precede this one have run.
    fn is_next(&self, number: usize) -> bool {
        !self.left.iter().take_while(|other| **other < number).any(|earlier| self.history.precedes(*earlier, number))
    }

    fn answer(&mut self, commands: &str) -> String {
        self.world.send(self.client, commands);
        self.world.answer(self.client).unwrap_or_else(|| {
            self.world.settle();
            self.world.answer(self.client).expect("a single client is never blocked")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(times: (usize, usize), commands: &str, reply: &str) -> Operation {
        let keys = commands.split_whitespace().filter(|word| ["a", "b"].contains(word)).map(str::to_owned).collect();
        let (returned, reply) = (Some(times.1), Some(reply.to_owned()));
        Operation { commands: commands.to_owned(), keys, after: Vec::new(), invoked: times.0, returned, reply }
    }

    fn set(times: (usize, usize), key: &str) -> Operation {
        operation(times, &format!("SET {key} v"), "+OK ")
    }

    #[track_caller]
    fn assert_fails(operations: &[Operation], written: &[usize], problem: &str) {
        let found = check(operations, written).expect_err("nothing explains it");
        assert!(found.contains(problem), "{found}");
    }

    #[test]
    fn an_old_value_may_be_read_only_until_the_new_one_is_acknowledged() {
        let read = |times| operation(times, "GET a", "$-1 ");
        assert_eq!(check(&[set((1, 5), "a"), read((4, 9))], &[0]), Ok(()));
        assert_fails(&[set((1, 5), "a"), read((6, 9))], &[0], "[1] fit nowhere");
    }

    #[test]
    fn a_partly_visible_transaction_is_rejected() {
        let write = operation((1, 9), "MSET a v b v", "+OK ");
        assert_fails(&[write, operation((1, 9), "MGET a b", "*2 $1 v $-1 ")], &[0], "[1] fit nowhere");
    }

    #[test]
    fn readers_must_agree_on_the_order_of_overlapping_writers() {
        let history = |reply| {
            let read = |reply| operation((1, 9), "MGET a b", reply);
            [set((1, 9), "a"), set((1, 9), "b"), read("*2 $-1 $1 v "), read(reply)]
        };
        assert_eq!(check(&history("*2 $1 v $1 v "), &[0, 1]), Ok(()));
        assert_fails(&history("*2 $1 v $-1 "), &[0, 1], "[2] fit nowhere");
    }

    #[test]
    fn a_write_that_was_seen_is_logged_before_later_ones() {
        let history = [operation((1, 9), "SET a #0;", "+OK "), operation((2, 3), "GET a", "$3 #0; "), set((4, 5), "b")];
        assert_eq!(check(&history, &[0, 2]), Ok(()));
        assert_fails(&history, &[2, 0], "0 is logged after operation 2");
    }

    #[test]
    fn write_skew_is_rejected() {
        let one = operation((1, 9), "MULTI\nGET a\nSET b v\nEXEC", "+OK +QUEUED +QUEUED *2 $-1 +OK ");
        let other = operation((1, 9), "MULTI\nGET b\nSET a v\nEXEC", "+OK +QUEUED +QUEUED *2 $-1 +OK ");
        assert_fails(&[one, other], &[0, 1], "operation 1 was to be answered");
    }

    #[test]
    fn a_lost_write_is_rejected() {
        let last = || operation((3, 4), "GET a", "$-1 ");
        assert_fails(&[set((1, 2), "a"), last()], &[0], "[1] fit nowhere");
        assert_fails(&[set((1, 2), "a")], &[], "[0] fit nowhere");
        assert_fails(&[set((1, 2), "a"), set((3, 4), "b")], &[1, 0], "0 is logged after operation 1");
    }

    #[test]
    fn a_pipeline_must_take_effect_in_order() {
        let second = |operation| Operation { after: vec![0], ..operation };
        assert_eq!(check(&[set((1, 9), "a"), set((1, 9), "b")], &[1, 0]), Ok(()));
        assert_fails(&[set((1, 9), "a"), second(set((1, 9), "b"))], &[1, 0], "0 is logged after operation 1");
        assert_fails(&[set((1, 9), "a"), second(operation((1, 9), "GET a", "$-1 "))], &[0], "[1] fit nowhere");
    }

    #[test]
    fn a_deletion_must_be_logged_unless_it_found_no_key() {
        let delete = |times, reply| operation(times, "DEL a", reply);
        assert_eq!(check(&[set((1, 5), "a"), delete((4, 9), ":0 ")], &[0]), Ok(()));
        assert_eq!(check(&[set((1, 5), "a"), delete((6, 9), ":1 ")], &[0, 1]), Ok(()));
        assert_fails(&[set((1, 5), "a"), delete((6, 9), ":0 ")], &[0], "[1] fit nowhere");
    }
}
