//! Pipeline lookahead: parses several complete commands before the first one runs, so that the cache misses on their
//! keys overlap (`Keyspace::prefetch`).
//!
//! Invariants
//! - Only complete commands are taken. An incomplete or unusual request, or an error, is left to the connection's own
//!   parser.
//! - Parsing ahead has no side effects. Commands that were parsed but not executed are parsed again later.

use super::Dispatch;
use super::call::{DataHandler, Route};
use super::series::OneKey;
use crate::commands::lookup::CommandId;
use crate::commands::{Command, Flags, Handler, keys};
use crate::keyspace::{KeyHash, Keyspace};
use crate::resp::Args;
use crate::resp::parser::{Limits, WholeCommand, WholeParser};
use crate::session::client::Client;
use crate::shard::Env;
use crate::slots;

/// The maximum number of commands parsed ahead: enough to overlap the cache misses on their keys, and few enough that
/// the prefetched lines stay in L1.
pub(crate) const MAX_LOOKAHEAD_COMMANDS: usize = 16;

/// The keys of one script or multi-key command that are prefetched. Longer lists tend to be fixed names, which are cached.
const MAX_KEYS_PER_COMMAND: usize = 3;

/// One command that was parsed ahead.
#[derive(Clone, Copy, Default)]
struct ParsedCommand {
    place: WholeCommand,
    id: Option<CommandId>,
    key: Key,
    /// The key's slot, unless it is [`Key::Unknown`], and its hash if it is [`Key::Here`] or [`Key::There`].
    hash: KeyHash,
    /// The handler of a command that can be part of a series.
    handler: Option<DataHandler>,
    flags: Flags,
}

/// What is known about a command's only key.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Key {
    /// The command has none, or may have several.
    #[default]
    Unknown,
    /// It is on another shard, and only its slot was computed.
    Slot,
    /// It is on another shard, and was hashed for sequencing.
    There,
    Here,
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
    parser: WholeParser,
    commands: [ParsedCommand; MAX_LOOKAHEAD_COMMANDS],
    count: usize,
    hashes: Vec<KeyHash>,
}

impl Lookahead {
    /// Parses complete commands from the front of `bytes`, and prefetches the keys that this shard owns.
    #[inline(never)]
    pub(super) fn read(
        &mut self,
        env: &Env,
        dispatch: &Dispatch,
        keyspace: &Keyspace,
        client: &Client,
        bytes: &[u8],
        limits: &Limits,
    ) {
        self.hashes.clear();
        // The owners prefetch the keys of sequenced commands.
        let mut is_sequenced = client.output.replies.is_sequenced();
        let keeps_order = env.config.shards_pipeline_order;
        let mut at = 0;
        let mut count = 0;
        for parsed in &mut self.commands {
            let Some(place) = self.parser.parse(bytes, at, limits) else { break };
            at = place.end();
            count += 1;
            let args = self.parser.args(place, bytes);
            parsed.place = place;
            parsed.id = env.commands.lookup(&args);
            parsed.key = Key::Unknown;
            parsed.handler = None;
            let Some(id) = parsed.id else { continue };
            let is_last = at == bytes.len();
            if let Route::One(index) = dispatch.route(id)
                && let Some(key) = args.opt(index.into())
            {
                let slot = slots::slot_of(key);
                let is_here = keyspace.slots().contains(slot);
                is_sequenced |= !is_here & keeps_order & !is_last;
                if !(is_here | is_sequenced) {
                    parsed.key = Key::Slot;
                    parsed.hash.slot = slot;
                    continue;
                }
                let hash = keyspace.hash(key, slot);
                parsed.key = if is_here { Key::Here } else { Key::There };
                parsed.hash = hash;
                let command = env.commands.get(id);
                parsed.handler = series_handler(command, &args);
                parsed.flags = command.flags;
                if !is_sequenced {
                    self.hashes.push(hash);
                }
            } else if args.len() == 2 && !is_sequenced && dispatch.split(id).is_some() {
                // DEL and its like mostly have one key.
                let hash = keyspace.hasher().hash(args.get(1));
                self.hashes.extend(keyspace.slots().contains(hash.slot).then_some(hash));
            } else if !is_sequenced && (count > 1 || !is_last) && dispatch.split(id).is_none() {
                // The next command will wait for this one, and be parsed again.
                if !add_first_keys(&mut self.hashes, keyspace, env.commands.get(id), args) {
                    break;
                }
            }
        }
        self.count = count;
        self.parser.count();
        if count > 1 {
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
        let ParsedCommand { place, id, key, hash, .. } = self.commands[index];
        let known = LookaheadHints {
            command: id,
            slot: (key != Key::Unknown).then_some(hash.slot),
            hash: matches!(key, Key::There | Key::Here).then_some(hash),
            is_here: key == Key::Here,
            is_last: place.end() == bytes.len(),
        };
        (self.parser.args(place, bytes), known)
    }

    #[inline]
    pub(super) fn begins_series(&self, index: usize) -> bool {
        self.commands[index].handler.is_some()
    }

    /// Iterates over the commands parsed from `bytes`, from index `first` on, as far as they can form a series.
    #[inline(always)]
    pub(super) fn series<'a>(&'a self, first: usize, bytes: &'a [u8]) -> impl Iterator<Item = OneKey<'a>> + Clone {
        self.commands[first..self.count].iter().map_while(
            #[inline(always)]
            move |&ParsedCommand { place, id, key, hash, handler, flags }| {
                let is_here = key == Key::Here;
                Some(OneKey { id: id?, handler: handler?, flags, args: self.parser.args(place, bytes), hash, is_here })
            },
        )
    }

    /// Returns the offset at which a command ends.
    pub(crate) fn end(&self, index: usize) -> usize {
        self.commands[index].place.end()
    }

    /// Discards the parsed commands.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.parser.clear();
        self.count = 0;
    }
}

/// Returns the handler of a command with one key, if the command can be part of a series.
#[inline(always)]
fn series_handler(command: &Command, args: &Args<'_>) -> Option<DataHandler> {
    let Handler::Data(handler) = command.handler else { return None };
    (command.accepts(args) && !command.flags.has(Flags::BARRIER)).then_some(handler)
}

/// Adds the hashes of a command's first keys. Stops, and returns false, at a key of another shard.
#[inline(never)]
fn add_first_keys(hashes: &mut Vec<KeyHash>, keyspace: &Keyspace, command: &Command, args: Args<'_>) -> bool {
    let ranges = command.keys.iter().filter_map(|spec| keys::key_range(spec, &args).ok()?);
    !command.accepts(&args)
        || ranges.flat_map(keys::KeyRange::indices).take(MAX_KEYS_PER_COMMAND).all(|index| {
            let hash = keyspace.hasher().hash(args.get(index));
            let is_here = keyspace.slots().contains(hash.slot);
            hashes.extend(is_here.then_some(hash));
            is_here
        })
}
