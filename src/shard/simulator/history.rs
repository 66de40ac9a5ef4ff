//! Checks a history of client operations for strict serialisability: could a single shard have given the same replies?
//!
//! The order of the writes is known, because the log order that replicas follow must be a valid one. It remains to find
//! the place of each read between them.

use super::world::{Peer, World};

/// The commands that a client sent in one go, with their timing and reply.
#[derive(Debug)]
pub(super) struct Operation {
    pub commands: String,
    /// The earlier operations that must take effect first, even if they have not returned yet.
    pub after: Vec<usize>,
    pub invoked: usize,
    /// When the operation returned. `None` if it is in flight or its client has disconnected.
    pub returned: Option<usize>,
    pub reply: Option<String>,
}

impl Operation {
    pub(super) fn new(commands: String, invoked: usize) -> Operation {
        Operation { commands, after: Vec::new(), invoked, returned: None, reply: None }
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

/// Checks that a single shard running these operations serially gives the same replies, each between its call and its
/// return. `operations` are in call order, and `written` lists the writers in log order. The error describes the
/// mismatch.
pub(super) fn check(operations: &[Operation], written: &[usize]) -> Result<(), String> {
    let world = World::new(1);
    let counts = |number: &usize| operations[*number].reply.is_some() || written.contains(number);
    let left = (0..operations.len()).filter(counts).collect();
    let mut core = SingleShard { client: world.connect(0), world, operations, written, left };
    core.serve_readers();
    for writer in written {
        core.serve_writer(*writer)?;
        core.serve_readers();
    }
    if core.left.is_empty() { Ok(()) } else { Err(format!("operations {:?} fit nowhere", core.left)) }
}

/// The single reference shard, and the operations that it has not run yet.
struct SingleShard<'a> {
    world: World,
    client: Peer,
    operations: &'a [Operation],
    written: &'a [usize],
    left: Vec<usize>,
}

impl SingleShard<'_> {
    /// Runs the readers whose replies match the current state. Running them as early as possible leaves the most
    /// freedom for later ones.
    fn serve_readers(&mut self) {
        for number in self.left.clone() {
            if !self.written.contains(&number)
                && self.first_before(number).is_none()
                && let Some((commands, reply)) = self.operations[number].as_read()
                && self.answer(&commands) == reply
            {
                self.left.retain(|other| *other != number);
            }
        }
    }

    fn serve_writer(&mut self, number: usize) -> Result<(), String> {
        let Operation { commands, reply, .. } = &self.operations[number];
        if let Some(earlier) = self.first_before(number) {
            return Err(format!("operation {earlier} fits nowhere before operation {number}"));
        }
        let Some(at) = self.left.iter().position(|other| *other == number) else {
            return Err(format!("the writes of operation {number} are not together in the log"));
        };
        self.left.remove(at);
        let expected = self.answer(commands);
        if reply.as_ref().is_some_and(|reply| *reply != expected) {
            return Err(format!("operation {number} was to be answered {expected}"));
        }
        Ok(())
    }

    fn first_before(&self, number: usize) -> Option<usize> {
        let mut earlier = self.left.iter().copied().take_while(|other| *other < number);
        let Operation { after, invoked, .. } = &self.operations[number];
        earlier.find(|earlier| {
            after.contains(earlier) || self.operations[*earlier].returned.is_some_and(|returned| returned < *invoked)
        })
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
        let (returned, reply) = (Some(times.1), Some(reply.to_owned()));
        Operation { returned, reply, ..Operation::new(commands.to_owned(), times.0) }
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
        assert_fails(&[set((1, 2), "a"), set((3, 4), "b")], &[1, 0], "nowhere before operation 1");
    }

    #[test]
    fn a_pipeline_must_take_effect_in_order() {
        let second = |operation| Operation { after: vec![0], ..operation };
        assert_eq!(check(&[set((1, 9), "a"), set((1, 9), "b")], &[1, 0]), Ok(()));
        assert_fails(&[set((1, 9), "a"), second(set((1, 9), "b"))], &[1, 0], "nowhere before operation 1");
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
