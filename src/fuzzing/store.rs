//! A keyspace that runs data commands as a shard does, and the check that a value saves and loads unchanged.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use super::input::command;
use crate::base::memory;
use crate::commands::lookup::Commands;
use crate::commands::propagation::Propagation;
use crate::commands::{Ctx, Handler, keys};
use crate::keyspace::{DetachedValue, Keyspace, Kind, Policy, Value, ValueRef};
use crate::observe::digest::{Expires, value_digest};
use crate::rdb::{self, Compression, Portable};
use crate::resp::{Args, Mark, Out, Proto};
use crate::slots::SLOTS;
use crate::types::set::SetRef;
use crate::types::{Encodings, Object, list};

/// The limit for strings and replies. Larger ones would only make runs slow.
pub(super) const MAX_BYTES: u64 = 128 << 10;
pub(super) const START_MS: u64 = 1_700_000_000_000;

pub(super) static TABLE: LazyLock<Arc<Commands>> = LazyLock::new(|| Arc::new(Commands::for_node()));

/// Returns the default limits for an even `choice`. With the others, a few elements need the full form of each type.
pub(super) fn encodings(choice: u8) -> Encodings {
    let mut encodings = Encodings::default();
    if choice & 1 == 1 {
        encodings.hash.max_fields = 2;
        encodings.list = list::encoding::Limit::from_directive(2);
        encodings.list_compress_depth = list::CompressDepth::from_directive(1);
        encodings.set.intset_entries = 2;
        encodings.set.listpack_entries = 2;
        encodings.zset.entries = 2;
        encodings.stream.max_entries = 2;
    }
    encodings
}

pub(super) struct Store {
    keyspace: Keyspace,
    policy: Policy,
    encodings: Encodings,
    proto: Proto,
    now_ms: u64,
}

impl Store {
    /// The low bits of `choice` select the [`encodings`] and the protocol.
    pub(super) fn new(choice: u8) -> Store {
        let mut encodings = encodings(choice);
        encodings.memory.maxmemory = memory::data_bytes() + (1 << 20);
        let proto = if choice & 2 == 0 { Proto::Resp2 } else { Proto::Resp3 };
        Store { keyspace: Keyspace::new(0..SLOTS, 2, 1), policy: Policy::default(), encodings, proto, now_ms: START_MS }
    }

    pub(super) fn put(&mut self, key: &[u8], value: Value) {
        let value = DetachedValue { value, raw: false, expire_at_ms: None };
        self.keyspace.view(0, self.now_ms, &self.policy).put(key, value);
    }

    pub(super) fn get(&mut self, key: &[u8]) -> Option<Value> {
        Some(self.keyspace.view(0, self.now_ms, &self.policy).try_copy(key).ok()??.value)
    }

    /// Runs a data command, and returns its reply unless it fails. Of other commands, only the keys are looked up.
    pub(super) fn run(&mut self, args: &Args<'_>) -> Option<Out> {
        let (_, command) = TABLE.resolve(args).ok()?;
        _ = keys::for_each_key(command, args, |index| assert!(index < args.len()));
        let Handler::Data(handler) = command.handler else { return None };
        // It takes seconds, and has no input.
        if command.name == "pfselftest" {
            return None;
        }
        self.now_ms += 400;
        let mut out = Out::default();
        let mut propagation = Propagation::default();
        let outcome = out.write_reply(self.proto, MAX_BYTES as usize, |writer| {
            let keys = self.keyspace.view(0, self.now_ms, &self.policy);
            let mut ctx = Ctx::new(keys, writer, MAX_BYTES, &self.encodings);
            ctx.propagation = propagation.begin(true);
            handler(&mut ctx, args)
        });
        if !outcome.ok()?.is_some() {
            out.debug_assert_values(Mark::default(), 1..=1);
        }
        Some(out)
    }

    /// Runs commands that are separated by semicolons, and returns whether all succeeded.
    pub(super) fn run_lines(&mut self, lines: &str) -> bool {
        lines.split(';').filter(|line| self.run(&command(line).args()).is_none()).count() == 0
    }

    pub(super) fn check_values(&self) {
        self.keyspace.export_range(0, SLOTS - 1, None, self.now_ms, |_, key| {
            check_round_trip(key.value.warm().expect("there is no SSD tier"), &self.encodings);
            ControlFlow::Continue(())
        });
    }
}

/// Returns whether a value is too large to be checked quickly. A few bytes can describe a huge empty filter.
pub(super) fn is_huge(value: ValueRef<'_>) -> bool {
    matches!(value, ValueRef::Object(object) if rdb::approximate_bytes(object) as u64 > 2 * MAX_BYTES)
}

/// Asserts that a value saves and loads unchanged.
pub(super) fn check_round_trip(value: ValueRef<'_>, encodings: &Encodings) {
    if !is_huge(value) {
        let payload = rdb::dump_exactly(value, Compression::None);
        let loaded = rdb::restore(&payload, u32::MAX.into(), encodings);
        let loaded = loaded.unwrap_or_else(|_| panic!("a saved value does not load: {}", payload.escape_ascii()));
        assert_same(value, loaded.as_ref());
    }
}

pub(super) fn assert_same(one: ValueRef<'_>, other: ValueRef<'_>) {
    let [first, second] = [one, other].map(|value| rdb::dump_exactly(value, Compression::None));
    // The payloads of these types depend on the encoding and on the order of a table.
    let has_several_forms = matches!(one.kind(), Kind::List | Kind::Set | Kind::Zset | Kind::Hash);
    let content = |value| {
        let mut expiries = Portable::of(value, &[], Compression::None).map_or(Vec::new(), |form| form.field_expiries);
        expiries.sort();
        (value_digest(value, Expires::Never), expiries, member_expiries(value))
    };
    let is_same = content(one) == content(other) && (has_several_forms || first == second);
    assert!(is_same, "a value has changed from\n{}\nto\n{}", first.escape_ascii(), second.escape_ascii());
}

fn member_expiries(value: ValueRef<'_>) -> BTreeMap<Vec<u8>, u64> {
    let ValueRef::Object(Object::Set(set)) = value else { return BTreeMap::new() };
    set.iter().filter_map(|member| Some((member.to_vec(), SetRef::Full(set).expiry(member)?))).collect()
}
