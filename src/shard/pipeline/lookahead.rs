//! Pipeline lookahead: parses several complete commands before the first one runs, so that the cache misses on their
//! keys overlap (`Keyspace::prefetch`).
//!
//! Invariants
//! - Only complete commands are taken. An incomplete command, a large value or an error is left to the connection's own
//!   parser.
//! - Parsing ahead has no side effects. Commands that were parsed but not executed are parsed again later.

use super::Dispatch;
use super::call::Route;
use crate::commands::lookup::CommandId;
use crate::commands::{Command, keys};
use crate::keyspace::{KeyHash, Keyspace};
use crate::resp::Args;
use crate::resp::parser::{Limits, Parsed, Parser};
use crate::session::client::Client;
use crate::shard::Env;
use crate::slots;

/// The maximum number of commands parsed ahead: enough to overlap the cache misses on their keys, and few enough that
/// the prefetched lines stay in L1.
pub(crate) const MAX_LOOKAHEAD_COMMANDS: usize = 16;

/// The keys of one script or multi-key command that are prefetched. Longer lists tend to be fixed names, which are cached.
const MAX_KEYS_PER_COMMAND: usize = 3;

/// One command that was parsed ahead.
#[derive(Default)]
struct ParsedCommand {
    parser: Parser,
    /// The command's byte range in the input.
    start: usize,
    end: usize,
    known: LookaheadHints,
}

impl ParsedCommand {
    /// Parses the command that starts at offset `start`. Returns whether it is complete.
    #[inline]
    fn parse(&mut self, bytes: &[u8], start: usize, limits: &Limits) -> bool {
        match self.parser.parse(&bytes[start..], limits) {
            Ok(Parsed::Command { consumed }) => {
                (self.start, self.end) = (start, start + consumed);
                self.known = LookaheadHints { is_last: self.end == bytes.len(), ..LookaheadHints::default() };
                true
            }
            Ok(Parsed::Nothing { .. } | Parsed::Incomplete | Parsed::Large { .. }) | Err(_) => {
                self.parser.reset();
                false
            }
        }
    }
}

/// Facts about a command that lookahead has already computed.
#[derive(Clone, Copy, Default)]
pub(crate) struct LookaheadHints {
    /// The command that matches the name in the request. The arity is not checked yet.
    pub command: Option<CommandId>,
    /// The slot of the command's key, if the command has exactly one key.
    pub slot: Option<u16>,
    /// The hash of the command's only key, if this shard owns the key or may sequence the command.
    pub hash: Option<KeyHash>,
    /// Whether the command has exactly one key, and this shard owns it.
    pub is_here: bool,
    /// Whether no input follows the command so far.
    pub is_last: bool,
}

#[derive(Default)]
pub(crate) struct Lookahead {
    commands: [ParsedCommand; MAX_LOOKAHEAD_COMMANDS],
    count: usize,
    hashes: Vec<KeyHash>,
}

impl Lookahead {
    /// Parses complete commands from the front of `bytes`, and prefetches the keys that this shard owns.
    #[inline]
    pub(super) fn read(
        &mut self,
        env: &Env,
        dispatch: &Dispatch,
        keyspace: &Keyspace,
        client: &Client,
        bytes: &[u8],
        limits: &Limits,
    ) {
        self.clear();
        self.hashes.clear();
        // The owners prefetch the keys of sequenced commands.
        let (mut at, mut is_sequenced) = (0, client.output.replies.is_sequenced());
        while let Some(command) = self.commands.get_mut(self.count)
            && command.parse(bytes, at, limits)
        {
            (at, self.count) = (command.end, self.count + 1);
            let args = command.parser.args(&bytes[command.start..]);
            let Some(id) = env.commands.lookup(&args) else { continue };
            command.known.command = Some(id);
            if let Route::One(index) = dispatch.route(id)
                && let Some(key) = args.opt(index.into())
            {
                let slot = slots::slot_of(key);
                command.known.slot = Some(slot);
                let is_here = keyspace.slots().contains(slot);
                command.known.is_here = is_here;
                is_sequenced |= !is_here && env.config.shards_pipeline_order && !command.known.is_last;
                if is_here || is_sequenced {
                    let hash = keyspace.hash(key, slot);
                    command.known.hash = Some(hash);
                    if !is_sequenced {
                        self.hashes.push(hash);
                    }
                }
            } else if args.len() == 2 && !is_sequenced && dispatch.split(id).is_some() {
                // DEL and its like mostly have one key.
                let hash = keyspace.hasher().hash(args.get(1));
                self.hashes.extend(keyspace.slots().contains(hash.slot).then_some(hash));
            } else if !is_sequenced && (self.count > 1 || !command.known.is_last) && dispatch.split(id).is_none() {
                // The next command will wait for this one, and be parsed again.
                if !add_first_keys(&mut self.hashes, keyspace, env.commands.get(id), &args) {
                    break;
                }
            }
        }
        if self.count > 1 {
            keyspace.prefetch(client.session.database, &self.hashes);
        }
    }

    /// Returns the number of parsed commands.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the arguments of a command parsed from `bytes`, and its precomputed facts.
    #[inline]
    pub(crate) fn get<'a>(&'a self, index: usize, bytes: &'a [u8]) -> (Args<'a>, LookaheadHints) {
        let ahead = &self.commands[index];
        (ahead.parser.args(&bytes[ahead.start..]), ahead.known)
    }

    /// Returns the offset at which a command ends.
    pub(crate) fn end(&self, index: usize) -> usize {
        self.commands[index].end
    }

    /// Discards the parsed commands.
    #[inline]
    pub(crate) fn clear(&mut self) {
        for ahead in &mut self.commands[..self.count] {
            ahead.parser.reset();
        }
        self.count = 0;
    }
}

/// Adds the hashes of a command's first keys. Stops, and returns false, at a key of another shard.
#[inline(never)]
fn add_first_keys(hashes: &mut Vec<KeyHash>, keyspace: &Keyspace, command: &Command, args: &Args<'_>) -> bool {
    let ranges = command.keys.iter().filter_map(|spec| keys::key_range(spec, args).ok()?);
    !command.accepts(args)
        || ranges.flat_map(keys::KeyRange::indices).take(MAX_KEYS_PER_COMMAND).all(|index| {
            let hash = keyspace.hasher().hash(args.get(index));
            let is_here = keyspace.slots().contains(hash.slot);
            hashes.extend(is_here.then_some(hash));
            is_here
        })
}
