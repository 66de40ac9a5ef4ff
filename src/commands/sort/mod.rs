//! SORT and SORT_RO: sort a list, set or sorted set by its elements or by external keys, then return or store the
//! result.
//!
//! The steps are: parse the request ([`Query`]), load the elements ([`Query::load`]), look up the keys formed by BY and
//! GET patterns ([`look_up_all`]), sort ([`Query::order`]) and reply. Keys formed by patterns may be on other shards
//! ([`uses_pattern_keys`]). In that case the caller runs the steps one by one, each on the shard that owns its keys.
//! The order matches Redis in the C locale.

use std::cmp::Ordering;
use std::ops::Range;

use hashbrown::HashMap;

use super::keys::KeyRange;
use super::options::int;
use super::propagation::elements_per_chunk;
use super::scratch::with_scratch;
use super::{Ctx, Error, Outcome};
use crate::base::transit::{Transit, capacity_of};
use crate::commands::room::Room;
use crate::keyspace::{CollectionRef, EventClass, Held, KeyView, ValueError, ValueRef};
use crate::resp::{Args, Writer};
use crate::slots::{slot_of, slot_of_pattern};
use crate::types::hash::{self, Hash};
use crate::types::list::{self, List, Side};
use crate::types::numbers::parse_f64;
use crate::types::packed::Item;
use crate::types::set::SetRef;
use crate::types::{Kind, Object, zset};

/// The number of a [`StringList`] among several, and an index in it.
type Place = (usize, usize);

/// A list of optional byte strings, stored in one buffer.
#[derive(Debug, Default)]
pub(crate) struct StringList {
    bytes: Vec<u8>,
    spans: Vec<Option<Range<usize>>>,
    transit: Transit,
}

impl StringList {
    pub(crate) fn push(&mut self, text: Option<&[u8]>) {
        let start = self.bytes.len();
        let span = text.map(|text| {
            self.bytes.extend_from_slice(text);
            start..self.bytes.len()
        });
        self.spans.push(span);
        self.count();
    }

    #[inline]
    fn count(&mut self) {
        self.transit.cover([self.bytes.capacity(), capacity_of(&self.spans)]);
    }

    /// Appends the string at `index` again without copying its bytes.
    fn repeat(&mut self, index: usize) {
        self.spans.push(self.spans[index].clone());
        self.count();
    }

    /// Interleaves the lists in `parts` into one list. A place `(list, index)` stands for string `index` of
    /// `parts[list]`, and `None` for a missing string. A string that occurs several times is stored once.
    pub(crate) fn gather<'a>(
        parts: impl Iterator<Item = &'a StringList>,
        places: impl Iterator<Item = Option<Place>>,
    ) -> StringList {
        let parts: Vec<&StringList> = parts.collect();
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.bytes()).sum());
        let mut starts = Vec::with_capacity(parts.len());
        for part in &parts {
            starts.push(bytes.len());
            bytes.extend_from_slice(&part.bytes);
        }
        let moved = |place: Option<Place>| {
            let (part, index) = place?;
            let span = parts[part].spans[index].as_ref()?;
            Some(starts[part] + span.start..starts[part] + span.end)
        };
        let mut list = StringList { bytes, spans: places.map(moved).collect(), transit: Transit::default() };
        list.count();
        list
    }

    fn push_item(&mut self, item: Item<'_>) {
        self.push(Some(item.text(&mut [0; _])));
    }

    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        self.spans[index].clone().map(|span| &self.bytes[span])
    }

    #[allow(clippy::len_without_is_empty)] // no caller needs it
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns the size of the strings, counting a repeated one once.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }

    /// Returns the string at `index`. A missing one is empty.
    pub(crate) fn element(&self, index: usize) -> &[u8] {
        self.get(index).unwrap_or_default()
    }

    /// Iterates over all strings. Missing ones are empty.
    pub(crate) fn elements(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.element(index))
    }
}

/// A BY or GET pattern: a key name in which an element replaces the `*`, optionally with a hash field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    before: Vec<u8>,
    after: Vec<u8>,
    /// The hash field after `->`, if any.
    field: Option<Vec<u8>>,
}

impl Pattern {
    /// Parses a pattern. Returns `None` if it has no `*`, so that there is nothing to look up.
    fn parse(text: &[u8]) -> Option<Pattern> {
        let c_text = super::error::c_string(text);
        let star = c_text.iter().position(|byte| *byte == b'*')?;
        let arrow = c_text[star + 1..].windows(2).position(|pair| pair == b"->").map(|at| star + 1 + at);
        let arrow = arrow.filter(|at| c_text.len() > at + 2);
        Some(Pattern {
            before: text[..star].to_vec(),
            after: text[star + 1..arrow.unwrap_or(text.len())].to_vec(),
            field: arrow.map(|at| text[at + 2..].to_vec()),
        })
    }

    /// Writes the key name for `element` into `key`. Callers reuse this buffer instead of building all names at once,
    /// because a long pattern times many elements could need a lot of memory.
    pub(crate) fn write_key(&self, element: &[u8], key: &mut Vec<u8>) {
        key.clear();
        for part in [&self.before, element, &self.after] {
            key.extend_from_slice(part);
        }
    }
}

/// One GET option: the value to return for each element.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Get {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, which yields null.
    Nothing,
    Value(Pattern),
}

/// The value by which SORT orders the elements, as chosen by the BY option.
#[derive(Clone, Debug, PartialEq, Eq)]
enum By {
    /// The elements keep their stored order.
    Nothing,
    Elements,
    Value(Pattern),
}

/// The parsed arguments of SORT.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    by: By,
    is_alpha: bool,
    is_descending: bool,
    skip: i64,
    count: i64,
    gets: Vec<Get>,
    /// Index of the STORE destination argument.
    pub store: Option<usize>,
    /// Whether a script made the call. As in Redis, a set is then sorted even if BY disables sorting, so that the
    /// script sees a deterministic order.
    pub in_script: bool,
}

/// SORT or SORT_RO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Sort,
    ReadOnly,
}

/// Returns whether the call is a SORT that reads keys whose names depend on its elements.
pub(crate) fn uses_pattern_keys(name: &str, args: &Args<'_>) -> bool {
    let variant = match name {
        "sort" => Variant::Sort,
        "sort_ro" => Variant::ReadOnly,
        _ => return false,
    };
    Query::parse(args, variant).is_ok_and(|query| query.patterns().next().is_some())
}

/// Returns `BY` or `GET` if a SORT has a BY pattern or any GET option, in which case it needs ACL permission to read
/// all keys.
#[inline]
pub(crate) fn option_with_pattern(name: &str, args: &Args<'_>) -> Option<&'static str> {
    if !matches!(name, "sort" | "sort_ro") {
        return None;
    }
    let query = Query::of(name, args).ok()?;
    if matches!(query.by, By::Value(_)) { Some("BY") } else { (!query.gets.is_empty()).then_some("GET") }
}

/// Checks that patterns only form keys in the slot of the sorted key, as cluster mode requires.
pub(crate) fn check_slots(name: &str, args: &Args<'_>) -> Outcome {
    if !matches!(name, "sort" | "sort_ro") {
        return Ok(());
    }
    let Ok(query) = Query::of(name, args) else { return Ok(()) };
    let leaves =
        |pattern: &Pattern| slot_of_pattern(&[&pattern.before, &b"*"[..]].concat()) != Some(slot_of(args.get(1)));
    let by = query.by().filter(|by| leaves(by)).map(|_| "BY");
    let Some(option) = by.or(query.gets().any(leaves).then_some("GET")) else { return Ok(()) };
    Err(Error::with(format!(
        "ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
    )))
}

/// Returns the STORE destination of a SORT.
pub(crate) fn store_key(args: &Args<'_>) -> Option<KeyRange> {
    Query::parse(args, Variant::Sort).ok()?.store.map(KeyRange::one)
}

impl Query {
    fn parse(args: &Args<'_>, variant: Variant) -> Result<Query, Error> {
        let mut query = Query {
            by: By::Elements,
            is_alpha: false,
            is_descending: false,
            skip: 0,
            count: -1,
            gets: Vec::new(),
            store: None,
            in_script: false,
        };
        let mut i = 2;
        while i < args.len() {
            let left = args.len() - i - 1;
            if args.is(i, "asc") {
                query.is_descending = false;
            } else if args.is(i, "desc") {
                query.is_descending = true;
            } else if args.is(i, "alpha") {
                query.is_alpha = true;
            } else if args.is(i, "limit") && left >= 2 {
                (query.skip, query.count) = (int(args.get(i + 1))?, int(args.get(i + 2))?);
                i += 2;
            } else if variant == Variant::Sort && args.is(i, "store") && left >= 1 {
                query.store = Some(i + 1);
                i += 1;
            } else if args.is(i, "by") && left >= 1 {
                i += 1;
                // A BY pattern without `*` disables sorting, and a later BY does not re-enable it.
                if query.by != By::Nothing {
                    query.by = Pattern::parse(args.get(i)).map_or(By::Nothing, By::Value);
                }
            } else if args.is(i, "get") && left >= 1 {
                i += 1;
                query.gets.push(match args.get(i) {
                    b"#" => Get::Element,
                    pattern => Pattern::parse(pattern).map_or(Get::Nothing, Get::Value),
                });
            } else {
                return Err(Error::Syntax);
            }
            i += 1;
        }
        Ok(query)
    }

    /// Parses the arguments of the command `name`, which is `sort` or `sort_ro`.
    pub(crate) fn of(name: &str, args: &Args<'_>) -> Result<Query, Error> {
        Query::parse(args, if name == "sort" { Variant::Sort } else { Variant::ReadOnly })
    }

    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        let by = if let By::Value(pattern) = &self.by { Some(pattern) } else { None };
        by.into_iter().chain(self.gets())
    }

    /// Returns the BY pattern, if the elements are sorted by external keys.
    pub(crate) fn by(&self) -> Option<&Pattern> {
        if let By::Value(pattern) = &self.by { Some(pattern) } else { None }
    }

    /// Returns the GET patterns that need a lookup for each returned element.
    pub(crate) fn gets(&self) -> impl Iterator<Item = &Pattern> {
        self.gets.iter().filter_map(|get| if let Get::Value(pattern) = get { Some(pattern) } else { None })
    }

    /// Loads the elements: all of them if they will be sorted, otherwise only the LIMIT range.
    pub(crate) fn load(&mut self, keys: &mut KeyView<'_>, key: &[u8]) -> Result<StringList, Error> {
        let mut elements = StringList::default();
        keys.expire_fields(key, std::iter::empty());
        let now_ms = keys.fields_now_ms();
        // Like any read, this counts as an access and as a keyspace hit or miss.
        if !keys.touch(key) {
            return Ok(elements);
        }
        let Some(held) = keys.value(key) else { return Ok(elements) };
        // The types that can be sorted are never cold.
        let Held::Warm(value) = held else { return Err(Error::WrongType) };
        let (kind, len) = match value {
            ValueRef::Packed(Kind::List, bytes) => (Kind::List, list::compact::len(bytes)),
            ValueRef::Packed(Kind::Set, bytes) => (Kind::Set, SetRef::Compact(bytes).len()),
            ValueRef::Packed(Kind::Zset, bytes) => (Kind::Zset, zset::compact::len(bytes)),
            ValueRef::Object(Object::Set(set)) => (Kind::Set, SetRef::at(set, now_ms).len()),
            ValueRef::Object(object @ (Object::List(_) | Object::Zset(_))) => (object.kind(), object.len()),
            ValueRef::Packed(..) | ValueRef::Object(_) | ValueRef::Str(_) | ValueRef::Compressed(_) => {
                return Err(Error::WrongType);
            }
        };
        // Sort a set even though BY disabled sorting, if the result is stored or goes to a script. A set's iteration
        // order is not reproducible on a replica.
        if kind == Kind::Set && self.by == By::Nothing && (self.store.is_some() || self.in_script) {
            (self.by, self.is_alpha) = (By::Elements, true);
        }
        let wanted = if self.by == By::Nothing { self.range(len) } else { 0..len };
        let side = if self.by == By::Nothing && self.is_descending { Side::Back } else { Side::Front };
        let ranks = match side {
            Side::Front => wanted.clone(),
            Side::Back => len - wanted.end..len - wanted.start,
        };
        let (skip, count) = (wanted.start, wanted.len());
        match value {
            ValueRef::Packed(Kind::List, bytes) => {
                list::compact::range(bytes, side, skip, count, |item| elements.push_item(item));
            }
            ValueRef::Object(Object::List(list)) => {
                list.range(side, skip as u64, count as u64, |item| elements.push_item(item));
            }
            ValueRef::Packed(Kind::Zset, bytes) => match side {
                Side::Front => zset::compact::ascending(bytes, ranks).for_each(|entry| elements.push_item(entry.name)),
                Side::Back => zset::compact::descending(bytes, ranks).for_each(|entry| elements.push_item(entry.name)),
            },
            ValueRef::Object(Object::Zset(zset)) => match side {
                Side::Front => zset.ascending(ranks).for_each(|element| elements.push(Some(element.name()))),
                Side::Back => zset.descending(ranks).for_each(|element| elements.push(Some(element.name()))),
            },
            ValueRef::Packed(_, bytes) => push_members(SetRef::Compact(bytes), wanted, &mut elements),
            ValueRef::Object(Object::Set(set)) => push_members(SetRef::at(set, now_ms), wanted, &mut elements),
            ValueRef::Object(_) | ValueRef::Str(_) | ValueRef::Compressed(_) => {}
        }
        Ok(elements)
    }

    /// Converts LIMIT to a range over `len` elements.
    fn range(&self, len: usize) -> Range<usize> {
        let clipped = |number: i64| usize::try_from(number.max(0)).map_or(len, |number| number.min(len));
        let start = clipped(self.skip);
        let count = if self.count < 0 { len } else { clipped(self.count) };
        start..start.saturating_add(count).min(len)
    }

    /// Sorts and applies LIMIT, and returns the indices into `elements` in result order. `weights` holds the value that
    /// the BY pattern gave for each element.
    pub(crate) fn order(&self, elements: &StringList, weights: Option<&StringList>) -> Result<Vec<usize>, Error> {
        let mut order: Vec<usize> = (0..elements.len()).collect();
        if self.by == By::Nothing {
            return Ok(order);
        }
        let weight = |index: usize| weights.map_or_else(|| elements.get(index), |weights| weights.get(index));
        let directed = |ordering: Ordering| if self.is_descending { ordering.reverse() } else { ordering };
        if self.is_alpha {
            order.sort_by(|a, b| directed(weight(*a).cmp(&weight(*b))));
        } else {
            const SCORE_NOT_A_DOUBLE_ERROR: Error =
                Error::text("ERR One or more scores can't be converted into double");
            let numbers = order.iter().map(|index| weight(*index).map_or(Some(0.0), number));
            let numbers: Vec<f64> = numbers.collect::<Option<_>>().ok_or(SCORE_NOT_A_DOUBLE_ERROR)?;
            let by_text = |a: &usize, b: &usize| elements.element(*a).cmp(elements.element(*b));
            order.sort_by(|a, b| {
                let ordering = numbers[*a].partial_cmp(&numbers[*b]).unwrap_or(Ordering::Equal);
                directed(ordering.then_with(|| by_text(a, b)))
            });
        }
        let range = self.range(order.len());
        order.truncate(range.end);
        order.drain(..range.start);
        Ok(order)
    }

    /// Iterates over the places of the result's items. List 0 stands for the elements, and each GET pattern of
    /// [`Query::gets`] has a further list. Each has one string per rank.
    fn places(&self, ranks: usize) -> impl Iterator<Item = Option<Place>> {
        let gets = if self.gets.is_empty() { &[Get::Element] } else { &self.gets[..] };
        (0..ranks).flat_map(move |rank| {
            let mut list = 0;
            gets.iter().map(move |get| match get {
                Get::Element => Some((0, rank)),
                Get::Nothing => None,
                Get::Value(_) => {
                    list += 1;
                    Some((list, rank))
                }
            })
        })
    }

    fn parts(&self, order: &[usize]) -> usize {
        order.len() * self.gets.len().max(1)
    }

    /// Writes the reply of a query without STORE.
    pub(crate) fn write(&self, out: &mut Writer<'_>, elements: &StringList, order: &[usize], values: &[StringList]) {
        out.array(self.parts(order));
        let item_at =
            |(list, rank): Place| if list == 0 { elements.get(order[rank]) } else { values[list - 1].get(rank) };
        self.places(order.len()).for_each(|place| write_result_item(out, place.and_then(item_at)));
    }

    /// Writes the reply when all keys are on this shard. Each GET value is looked up just before it is written, because
    /// all values together may not fit in memory.
    ///
    /// Stops at the reply size limit. Otherwise a SORT whose GET pattern yields the same long value for many elements
    /// could take minutes.
    fn look_up_and_write(&self, ctx: &mut Ctx<'_>, elements: &StringList, order: &[usize]) -> Outcome {
        ctx.out.array(self.parts(order));
        let (mut value, mut key) = (StringList::default(), Vec::new());
        for index in order {
            let element = elements.element(*index);
            if self.gets.is_empty() {
                ctx.out.bulk(element);
            }
            for get in &self.gets {
                if ctx.out.room().is_none() {
                    return Ok(());
                }
                match get {
                    Get::Element => ctx.out.bulk(element),
                    Get::Nothing => ctx.out.null(),
                    Get::Value(pattern) => {
                        value.clear();
                        pattern.write_key(element, &mut key);
                        look_up(&mut ctx.keys, &key, pattern.field.as_deref(), &mut value)?;
                        write_result_item(&mut ctx.out, value.get(0));
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the list to store.
    pub(crate) fn result(&self, elements: &StringList, order: &[usize], values: &[StringList]) -> StringList {
        let mut sorted = StringList::default();
        if self.gets.is_empty() || self.gets.contains(&Get::Element) {
            order.iter().for_each(|index| sorted.push(elements.get(*index)));
        }
        if self.gets.is_empty() {
            return sorted;
        }
        StringList::gather(std::iter::once(&sorted).chain(values), self.places(order.len()))
    }
}

fn write_result_item(out: &mut Writer<'_>, part: Option<&[u8]>) {
    match part {
        Some(text) => out.bulk(text),
        None => out.null(),
    }
}

fn push_members(set: SetRef<'_>, wanted: Range<usize>, elements: &mut StringList) {
    set.iter().skip(wanted.start).take(wanted.len()).for_each(|member| elements.push_item(member));
}

/// Parses a number as `strtod` does. An empty string is 0.
fn number(text: &[u8]) -> Option<f64> {
    let text = super::error::c_string(text);
    if text.is_empty() {
        return Some(0.0);
    }
    let blanks = text.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == 0x0b).count();
    parse_f64(&text[blanks..])
}

/// A looked-up value of at least this many bytes is stored only once, however many elements refer to it. This matters
/// because a list may repeat one element a million times.
const DEDUP_MIN_BYTES: usize = 64;

/// Looks up the pattern's value for each of `elements`.
pub(crate) fn look_up_all<'a>(
    keys: &mut KeyView<'_>,
    pattern: &Pattern,
    elements: impl Iterator<Item = &'a [u8]>,
) -> Result<StringList, Error> {
    let (mut values, mut key) = (StringList::default(), Vec::new());
    let mut kept: HashMap<&[u8], usize> = HashMap::new();
    for element in elements {
        if let Some(index) = kept.get(element) {
            values.repeat(*index);
            continue;
        }
        let before = values.bytes();
        pattern.write_key(element, &mut key);
        look_up(keys, &key, pattern.field.as_deref(), &mut values)?;
        if values.bytes() - before >= DEDUP_MIN_BYTES {
            kept.insert(element, values.len() - 1);
        }
    }
    Ok(values)
}

/// Looks up `key`, a name formed from a BY or GET pattern, and appends its string value or its hash `field` to
/// `values`. Appends `None` if there is no such value.
fn look_up(keys: &mut KeyView<'_>, key: &[u8], field: Option<&[u8]>, values: &mut StringList) -> Outcome {
    let now_ms = keys.fields_now_ms();
    match field {
        None => match keys.string(key) {
            Ok(Some(value)) => values.push(Some(super::string::bytes_of(value, &mut itoa::Buffer::new()))),
            Err(error @ (ValueError::Unreadable | ValueError::Deferred)) => return Err(error.into()),
            Ok(None) | Err(ValueError::WrongType) => values.push(None),
        },
        Some(field) => match keys.collection::<Hash>(key) {
            Ok(Some(CollectionRef::Packed(bytes))) => match hash::compact::get(bytes, field, now_ms) {
                Some(value) => values.push_item(value),
                None => values.push(None),
            },
            Ok(Some(CollectionRef::Full(hash))) => values.push(hash.get(field, now_ms)),
            Err(error @ (ValueError::Unreadable | ValueError::Deferred)) => return Err(error.into()),
            Ok(None) | Err(ValueError::WrongType) => values.push(None),
        },
    }
    Ok(())
}

/// The number of elements in each command that propagates the result of SORT STORE.
const ELEMENTS_PER_COMMAND: usize = 64 * 1024;

/// Calls `emit` with the DEL and RPUSH commands that propagate the result of SORT STORE. [`propagated_command_count`]
/// returns their number.
///
/// SORT itself is not propagated, because a replica could compute a different result. Elements of equal weight keep the
/// set's iteration order, which differs between nodes, and a replica still sees expired keys until the primary deletes
/// them.
pub(crate) fn propagate_stored(key: &[u8], result: &StringList, mut emit: impl FnMut(&[&[u8]])) {
    emit(&[b"DEL", key]);
    let chunk_len = elements_per_chunk(ELEMENTS_PER_COMMAND, &[key]);
    for from in (0..result.len()).step_by(chunk_len) {
        let elements = (from..result.len().min(from + chunk_len)).map(|at| result.element(at));
        let words: Vec<&[u8]> = [&b"RPUSH"[..], key].into_iter().chain(elements).collect();
        emit(&words);
    }
}

/// Returns the number of commands that [`propagate_stored`] emits.
pub(crate) fn propagated_command_count(key: &[u8], result: &StringList) -> usize {
    1 + result.len().div_ceil(elements_per_chunk(ELEMENTS_PER_COMMAND, &[key]))
}

/// Takes the list's room in steps, because compression may make it far smaller than its elements.
fn build_list(ctx: &Ctx<'_>, result: &StringList) -> Result<List, Error> {
    const STEP_BYTES: usize = 256 << 10;
    let (room, mut list) = (Room::of(ctx), List::new(ctx.encodings.list_compress_depth));
    let mut next = 0;
    while next < result.len() {
        let (first, mut bytes) = (next, 0);
        while next < result.len() && bytes < STEP_BYTES {
            bytes += 1 + result.element(next).len();
            next += 1;
        }
        room.extend(bytes)?;
        (first..next).for_each(|index| list.push(Side::Back, result.element(index)));
    }
    Ok(list)
}

/// Replaces the value at `key` with `result` as a list, or deletes the key if `result` is empty. Replies with the
/// length.
pub(crate) fn store(ctx: &mut Ctx<'_>, key: &[u8], result: &StringList) -> Outcome {
    let len = result.len();
    if len > 0 {
        let mut list = build_list(ctx, result)?;
        ctx.keys.announce_overwrite(key, Kind::List);
        list.after_loading(ctx.encodings.list);
        if list.may_be_compact() {
            with_scratch(|bytes| {
                list.write_compact(bytes);
                ctx.keys.set_packed::<List>(key, bytes);
            });
        } else {
            ctx.keys.set_full(key, list);
        }
        if let Some(Some(_)) = ctx.keys.expire_at_ms(key) {
            ctx.keys.set_expire_at_ms(key, None);
        }
        ctx.keys.event(key, EventClass::List, "sortstore");
        ctx.changed(len as u64);
    } else if ctx.keys.discard(key) {
        ctx.event(key, "del");
        ctx.changed(1);
    }
    if ctx.propagates() {
        propagate_stored(key, result, |words| ctx.propagate_as(words));
    }
    ctx.out.int(len as i64);
    Ok(())
}

/// SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]
pub(crate) fn sort(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, Variant::Sort)
}

/// SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]
pub(crate) fn sort_ro(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    run(ctx, args, Variant::ReadOnly)
}

/// Runs a SORT whose keys are all local.
fn run(ctx: &mut Ctx<'_>, args: &Args<'_>, variant: Variant) -> Outcome {
    let mut query = Query::parse(args, variant)?;
    query.in_script = ctx.in_script;
    let elements = query.load(&mut ctx.keys, args.get(1))?;
    let weights = query.by().map(|pattern| look_up_all(&mut ctx.keys, pattern, elements.elements())).transpose()?;
    let order = query.order(&elements, weights.as_ref())?;
    let Some(destination) = query.store else {
        return query.look_up_and_write(ctx, &elements, &order);
    };
    let mut values = Vec::new();
    for pattern in query.gets() {
        values.push(look_up_all(&mut ctx.keys, pattern, order.iter().map(|index| elements.element(*index)))?);
    }
    store(ctx, args.get(destination), &query.result(&elements, &order, &values))
}

#[cfg(test)]
mod tests;
