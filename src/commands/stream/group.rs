//! XGROUP: creates, modifies and deletes consumer groups and their consumers.

use super::{GroupPropagator, event, no_group_error, now_ms, parse_id, stream_for_write};
use crate::commands::options::int;
use crate::commands::{Ctx, Error, Outcome, introspect, table};
use crate::resp::Args;
use crate::types::Collection;
use crate::types::lazy_free;
use crate::types::stream::{Group, Id, Stream};

const KEY_REQUIRED_ERROR: Error = Error::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
);

/// The options after the ID in CREATE and SETID.
#[derive(Default)]
struct Options {
    mkstream: bool,
    entries_read: Option<i64>,
}

impl Options {
    /// Parses the options. `allows_mkstream` is true for CREATE.
    fn parse(args: &Args<'_>, allows_mkstream: bool) -> Result<Options, Error> {
        let mut options = Options::default();
        let mut i = 5;
        while i < args.len() {
            if allows_mkstream && args.is(i, "mkstream") {
                options.mkstream = true;
                i += 1;
                continue;
            }
            let value = args.opt(i + 1).filter(|_| args.is(i, "entriesread"));
            options.entries_read = match int(value.ok_or_else(|| Error::subcommand_syntax(args))?)? {
                -1 => None,
                read if read < 0 => {
                    return Err(Error::text("ERR value for ENTRIESREAD must be positive or -1"));
                }
                read => Some(read),
            };
            i += 2;
        }
        Ok(options)
    }

    /// Returns the `entries_read` counter for a group of `stream`, capped at the number of entries ever added.
    fn entries_read_of(&self, stream: &Stream) -> Option<i64> {
        let added = i64::try_from(stream.log().entries_added()).unwrap_or(i64::MAX);
        self.entries_read.map(|read| read.min(added))
    }
}

/// Returns the stream at `key`, or an error if it is missing.
fn required_stream<'k>(ctx: &'k mut Ctx<'_>, key: &[u8]) -> Result<&'k mut Stream, Error> {
    stream_for_write(&mut ctx.keys, key)?.ok_or(KEY_REQUIRED_ERROR)
}

/// Returns the group that `args` names, or an error if it is missing.
fn required_group<'k>(ctx: &'k mut Ctx<'_>, args: &Args<'_>) -> Result<&'k mut Group, Error> {
    let (key, name) = (args.get(2), args.get(3));
    required_stream(ctx, key)?.group_mut(name).ok_or_else(|| no_group_error(key, name))
}

/// XGROUP CREATE key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]
pub(crate) fn xgroup_create(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    /// The argument count with every option given once.
    const MAX_ARGS: usize = 8;
    let options = Options::parse(args, true)?;
    let (key, name) = (args.get(2), args.get(3));
    let stream = stream_for_write(&mut ctx.keys, key)?;
    if stream.is_none() && !options.mkstream {
        return Err(KEY_REQUIRED_ERROR);
    }
    if args.len() > MAX_ARGS {
        return Err(Error::subcommand_syntax(args));
    }
    let last_id = match args.get(4) {
        b"$" => stream.as_ref().map_or(Id::MIN, |stream| stream.log().last_id()),
        id => parse_id(id)?,
    };
    let created = match stream {
        Some(stream) => stream.create_group(name, last_id, options.entries_read_of(stream)),
        None => {
            let mut stream = Stream::with_directives(ctx.encodings.stream_idempotency);
            let created = stream.create_group(name, last_id, options.entries_read_of(&stream));
            ctx.keys.set_full(key, stream);
            created
        }
    };
    if !created {
        return Err(Error::text("BUSYGROUP Consumer Group name already exists"));
    }
    ctx.keys.touch_modified(key);
    event(&mut ctx.keys, key, "xgroup-create");
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

/// XGROUP SETID key group <id | $> [ENTRIESREAD entries-read]
pub(crate) fn xgroup_setid(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let options = Options::parse(args, false)?;
    let stream = required_stream(ctx, args.get(2))?;
    let (last_id, entries_read) = (stream.log().last_id(), options.entries_read_of(stream));
    let group = required_group(ctx, args)?;
    if args.len() != 5 && args.len() != 7 {
        return Err(Error::subcommand_syntax(args));
    }
    group.last_id = match args.get(4) {
        b"$" => last_id,
        id => Id::parse_or_edge(id, 0).ok_or(super::INVALID_ID)?,
    };
    group.entries_read = entries_read;
    ctx.keys.touch_modified(args.get(2));
    event(&mut ctx.keys, args.get(2), "xgroup-setid");
    ctx.changed(1);
    ctx.out.ok();
    Ok(())
}

/// XGROUP DESTROY key group
pub(crate) fn xgroup_destroy(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let key = args.get(2);
    let removed = required_stream(ctx, key)?.remove_group(args.get(3));
    let destroyed = removed.is_some();
    if let Some(removed) = removed {
        lazy_free::free_later(Box::new(removed.into_object()));
        // Wake the clients that are blocked on this group.
        ctx.keys.changed(key);
        event(&mut ctx.keys, key, "xgroup-destroy");
        ctx.changed(1);
    }
    ctx.out.int(destroyed.into());
    Ok(())
}

/// XGROUP CREATECONSUMER key group consumer
pub(crate) fn xgroup_createconsumer(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let now_ms = now_ms(&ctx.keys);
    let created = required_group(ctx, args)?.create_consumer(args.get(4), now_ms).is_some();
    ctx.keys.touch_modified(args.get(2));
    if created {
        let (key, group, is_member) = (args.get(2), args.get(3), ctx.encodings.is_member);
        let mut propagator =
            GroupPropagator { propagation: ctx.propagation.as_deref_mut(), key, group, is_member, now_ms };
        propagator.suppress_original();
        propagator.consumer(args.get(4));
        event(&mut ctx.keys, key, "xgroup-createconsumer");
        ctx.changed(1);
    }
    ctx.out.int(created.into());
    Ok(())
}

/// XGROUP DELCONSUMER key group consumer
pub(crate) fn xgroup_delconsumer(ctx: &mut Ctx<'_>, args: &Args<'_>) -> Outcome {
    let pending = required_group(ctx, args)?.delete_consumer(args.get(4));
    if pending.is_some() {
        ctx.keys.touch_modified(args.get(2));
        event(&mut ctx.keys, args.get(2), "xgroup-delconsumer");
        ctx.changed(1);
    }
    ctx.out.int(pending.unwrap_or(0) as i64);
    Ok(())
}

/// XGROUP HELP
pub(crate) fn xgroup_help(ctx: &mut Ctx<'_>, _args: &Args<'_>) -> Outcome {
    let xgroup = table::find("xgroup").ok_or(Error::Syntax)?;
    introspect::write_help(xgroup, &mut ctx.out);
    Ok(())
}
