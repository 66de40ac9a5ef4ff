//! JSON.GET, JSON.MGET and JSON.RESP, which return values.

use hashbrown::{HashMap, HashSet};

use super::reply::{self, Format};
use super::{Limits, NO_PATH, PerMatch, Selected, parse_path, path_or_root, query, read, root_of, select, utf8};
use crate::base::transit;
use crate::commands::{Ctx, Error, Outcome};
use crate::keyspace::KeyView;
use crate::resp::{Args, Writer};
use crate::tier::Values;
use crate::types::json::path::{self, Budget, Path};
use crate::types::json::{Document, Json, Layout, Name, Type};

/// The arguments of JSON.GET after the key. Paths and options may come in any order.
struct Request<'a> {
    paths: PerMatch<&'a [u8]>,
    layout: Layout<'a>,
    format: Format,
}

impl<'a> Request<'a> {
    fn parse(args: &Args<'a>, out: &Writer<'_>) -> Result<Request<'a>, Error> {
        let mut request = Request { paths: PerMatch::new(), layout: Layout::default(), format: Format::String };
        let mut words = args.iter_from(2);
        while let Some(word) = words.next() {
            let is = |option: &str| word.eq_ignore_ascii_case(option.as_bytes());
            let mut value = || words.next().ok_or_else(|| Error::arity("json.get"));
            match word {
                _ if is("indent") => request.layout.indent = value()?,
                _ if is("newline") => request.layout.newline = value()?,
                _ if is("space") => request.layout.space = value()?,
                _ if is("format") => request.format = Format::parse(words.next(), Format::String, out.proto())?,
                // Versions before 2.0 escaped text outside ASCII unless this option was given.
                _ if is("noescape") => {}
                path => request.paths.push(path),
            }
        }
        if request.paths.is_empty() {
            request.paths.push(b".");
        }
        Ok(request)
    }
}

/// `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path ...]`
pub(crate) fn get(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let (request, limits) = (Request::parse(args, &ctx.out)?, Limits::of(&ctx.keys, args));
    let Some(root) = read(&mut ctx.keys, args.get(1))? else {
        ctx.out.null();
        return Ok(());
    };
    let mut answers = Answers { root, budget: limits.budget(root.text_len()), bytes: 0 };
    if request.format != Format::String {
        return expand(&mut ctx.out, &request, answers);
    }
    let is_legacy = request.paths.iter().all(|path| path::is_legacy(path));
    let answer = match request.paths[..] {
        [path] => answers.find(&parse_path(path)?, is_legacy)?.ok_or(NO_PATH)?,
        ref paths => {
            let (mut seen, mut members) = (HashSet::new(), Vec::new());
            for path in paths.iter().filter(|path| seen.insert(**path)) {
                let answer = answers.find(&parse_path(path)?, is_legacy)?.ok_or(NO_PATH)?;
                members.push((Name::new(utf8(path)?.into()).within_limit()?, answer));
            }
            let members = members.iter().map(|(name, answer)| (name.as_ref(), answer.value()));
            Answer::Made(Document::container(Type::Object, members))
        }
    };
    reply::check_size(request.layout.text_len(answer.value()), root.text_len())?;
    reply::write_text(&mut ctx.out, answer.value(), &request.layout);
    Ok(())
}

/// Replies with one array of values for each path.
fn expand(out: &mut Writer<'_>, request: &Request<'_>, mut answers: Answers<'_>) -> Outcome {
    let lists = request.paths.iter().map(|path| answers.select(&parse_path(path)?, &request.layout));
    let lists = lists.collect::<Result<Vec<_>, _>>()?;
    out.array(lists.len());
    for values in lists {
        out.array(values.len());
        values.into_iter().for_each(|value| request.format.write(out, value, &request.layout));
    }
    Ok(())
}

/// Evaluates the paths of one command on one document, within the limits for its work and its reply.
struct Answers<'a> {
    root: Json<'a>,
    budget: Budget,
    /// The text of all values so far.
    bytes: usize,
}

/// The value whose text answers a path.
enum Answer<'a> {
    Stored(Json<'a>),
    Made(Document),
}

impl Answer<'_> {
    fn value(&self) -> Json<'_> {
        match self {
            Answer::Stored(value) => *value,
            Answer::Made(document) => document.root(),
        }
    }
}

impl<'a> Answers<'a> {
    fn count(&mut self, value: Json<'_>, layout: &Layout<'_>) -> Outcome {
        self.bytes = self.bytes.saturating_add(layout.text_len(value));
        reply::check_size(self.bytes, self.root.text_len())
    }

    fn select(&mut self, path: &Path<'_>, layout: &Layout<'_>) -> Result<PerMatch<Json<'a>>, Error> {
        let values = select(path, self.root, &mut self.budget)?;
        values.iter().try_for_each(|value| self.count(*value, layout))?;
        Ok(values)
    }

    /// Returns an array of all selected values, or with `only_first` the first one if there is any.
    fn find(&mut self, path: &Path<'_>, only_first: bool) -> Result<Option<Answer<'a>>, Error> {
        if !only_first {
            return Ok(Some(Answer::Made(Document::array(self.select(path, &Layout::default())?.into_iter()))));
        }
        let Some(value) = path.first(self.root, &mut self.budget)? else { return Ok(None) };
        self.count(value, &Layout::default())?;
        Ok(Some(Answer::Stored(value)))
    }
}

/// `JSON.MGET key [key ...] path`
///
/// As in Redis, a key of another type and an invalid path give null.
pub(crate) fn mget(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let limits = Limits::of(&ctx.keys, args);
    let keys = || args.iter_from(1).take(args.len() - 2);
    let (cold_indices, cold) = read_all(&mut ctx.keys, keys())?;
    let path = parse_path(args.get(args.len() - 1)).ok();
    let (mut found, mut seen) = (Vec::with_capacity(keys().len()), HashSet::with_capacity(keys().len()));
    let (mut budget, mut reply_bytes, mut root_bytes) = (limits.budget(0), 0, 0);
    for key in keys() {
        let root = match cold_indices.get(key) {
            Some(index) => Some(Json::Packed(cold.get(*index)?)),
            None => ctx.keys.peek_collection(key).map(root_of),
        };
        let (Some(path), Some(root)) = (&path, root) else {
            found.push(None);
            continue;
        };
        budget.allow(if seen.insert(key) { root.text_len() } else { 0 });
        budget.allow_lookups(path);
        let values = if path.is_legacy() {
            path.first(root, &mut budget)?.map(|value| [value].into_iter().collect())
        } else {
            Some(select(path, root, &mut budget)?)
        };
        reply_bytes += values.iter().flatten().map(|value| value.text_len()).sum::<usize>();
        root_bytes += root.text_len();
        reply::check_size(reply_bytes, root_bytes)?;
        found.push(values);
    }
    let is_legacy = path.is_some_and(|path| path.is_legacy());
    reply::write_each(&mut ctx.out, found.into_iter(), |out, values| {
        let answer =
            if is_legacy { Answer::Stored(values[0]) } else { Answer::Made(Document::array(values.into_iter())) };
        reply::write_text(out, answer.value(), &Layout::default());
    });
    Ok(())
}

/// Counts a read of each key, and fetches the cold documents together. Returns those, and their index by key.
fn read_all<'k>(
    view: &mut KeyView<'_>,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Result<(HashMap<&'k [u8], usize>, Values), Error> {
    let (mut indices, mut stubs) = (HashMap::new(), Vec::new());
    view.defer_cold_reads(true);
    for key in keys {
        if read(view, key).is_err()
            && let Some(stub) = view.take_deferred_stub()
            && indices.try_insert(key, stubs.len()).is_ok()
        {
            stubs.push(stub);
        }
    }
    // The reads are copied into one buffer.
    let fits = stubs.is_empty() || transit::may_allocate(stubs.iter().map(|stub| 2 * stub.len()).sum());
    if fits { Ok((indices, Values::read(stubs))) } else { Err(Error::OutOfMemory) }
}

/// `JSON.RESP key [path]`
pub(crate) fn resp(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let found = query(&mut ctx.keys, args, args.get(1), path_or_root(args, 2))?;
    found.check_reply_size(|value| value.text_len())?;
    match found.selected {
        Selected::NoKey { .. } => ctx.out.null(),
        Selected::First(value) => write_resp(&mut ctx.out, value.ok_or(NO_PATH)?),
        Selected::All(values) => reply::write_each(&mut ctx.out, values.into_iter().map(Some), write_resp),
    }
    Ok(())
}

/// Writes a value with the types of RESP2. An array or object starts with its opening bracket.
fn write_resp(out: &mut Writer<'_>, value: Json<'_>) {
    match value.kind() {
        Type::Bool => out.simple(if value.as_bool() == Some(true) { "true" } else { "false" }),
        Type::Null | Type::Integer | Type::Float | Type::String => Format::Expand.write(out, value, &Layout::default()),
        Type::Array => {
            out.array(1 + value.len());
            out.simple("[");
            value.entries().for_each(|(_, value)| write_resp(out, value));
        }
        Type::Object => {
            out.array(1 + 2 * value.len());
            out.simple("{");
            for (name, value) in value.entries() {
                out.bulk(&name.text());
                write_resp(out, value);
            }
        }
    }
}
