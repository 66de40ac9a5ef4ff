//! Writes invalidations into one client's output, at the right place among its replies.

use crate::base::swarm::{rare_path, threshold};
use crate::resp::{Out, Proto, Writer};
use crate::session::client::{Client, PauseReason};
use crate::session::hold::Hold;
use crate::session::table::ClientTable;
use crate::shard::Env;
use crate::shard::clients::output::output_limit;
use crate::shard::limits::OUTPUT_PAUSE_BYTES;
use crate::tracking::{Place, Tracker, Value};

/// The start of an invalidation: a push in RESP3, and a message on a special channel in RESP2.
const RESP3_HEAD: &[u8] = b">2\r\n$10\r\ninvalidate\r\n";
const RESP2_HEAD: &[u8] = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";

/// Invalidates all keys for a client that missed invalidations while its output was full. Its commands were paused
/// during that time too.
#[cold]
pub(crate) fn send_missed_invalidations(env: &Env, clients: &mut ClientTable, client: &mut Client) {
    rare_path!("a slow reader misses invalidations");
    client.output.missed_invalidations = false;
    push_invalidation(env, clients, client, Place::Last, Value::Anything);
}

/// Ends the output of a tracking client that is being closed with an invalidation of all keys. Some clients serve from
/// their cache without noticing a close.
pub(crate) fn write_last_invalidation(client: &Client, out: &mut Out) {
    if client.session.proto == Proto::Resp3 && client.tracking.as_ref().is_some_and(|own| own.redirect.is_none()) {
        let mut out = Writer::new(out, Proto::Resp3);
        out.raw(RESP3_HEAD);
        out.null();
    }
}

/// Writes an invalidation in a form that the client understands. Writes nothing if there is no such form.
pub(super) fn push_invalidation(
    env: &Env,
    clients: &mut ClientTable,
    client: &mut Client,
    place: Place,
    value: Value<'_>,
) {
    if client.output.missed_invalidations {
        return;
    }
    if client.output_bytes() > threshold!(OUTPUT_PAUSE_BYTES) {
        client.output.missed_invalidations = true;
        return clients.mark_for_flush(client);
    }
    let value = match value {
        Value::Text(text) => text,
        Value::Anything => null(client.session.proto),
    };
    let head = match client.session.proto {
        Proto::Resp3 => RESP3_HEAD,
        Proto::Resp2 if client.subscribed => RESP2_HEAD,
        Proto::Resp2 => return,
    };
    push(env, clients, client, place, |out| {
        out.raw(head);
        out.raw(value);
    });
}

/// Reports a broken redirection: a message was lost because its target has disconnected.
pub(super) fn report_broken_redirect(env: &Env, clients: &mut ClientTable, client: &mut Client) {
    let Some(redirect) = client.tracking.as_mut().and_then(|settings| settings.redirect.as_mut()) else { return };
    redirect.target = None;
    let id = redirect.id as i64;
    env.shared.tracking.routes.set(Tracker { shard: env.id, socket: client.socket }, None);
    if client.session.proto == Proto::Resp3 {
        push(env, clients, client, Place::Last, |out| {
            out.push(2);
            out.bulk_str("tracking-redir-broken");
            out.int(id);
        });
    }
}

/// Writes a push after the replies to all commands that the client has begun.
pub(crate) fn push_after_replies(
    env: &Env,
    clients: &mut ClientTable,
    client: &mut Client,
    write: impl FnOnce(&mut Writer<'_>),
) {
    push(env, clients, client, Place::Last, write);
}

/// Writes a push into a client's output, never inside a reply.
fn push(env: &Env, clients: &mut ClientTable, client: &mut Client, place: Place, write: impl FnOnce(&mut Writer<'_>)) {
    if client.output.overflow.is_some() || client.paused_by.has(PauseReason::ENDING) {
        return;
    }
    client.output.hold |= Hold::PUSH;
    let proto = client.session.proto;
    let write = |out: &mut Out| write(&mut Writer::new(out, proto));
    let half_answered = client.block.running.as_mut().filter(|_| client.session.modes.in_block);
    // The reply of a running task or transaction has no entry in the reply queue, and takes the next sequence number. A
    // push that must follow that reply is held back until the work ends.
    let follows_work = client.paused_by.has(PauseReason::WORKING)
        && (place == Place::Last || place == Place::After(client.output.replies.next_sequence()));
    match (half_answered, place) {
        (Some(block), _) => write(&mut block.deferred_pushes),
        _ if follows_work => write(client.output.held.get_or_insert_default()),
        (None, Place::Last) => clients.write(client, write),
        (None, Place::After(sequence)) if client.output.replies.contains(sequence) => {
            client.output.replies.insert_after(sequence, write);
        }
        (None, Place::First | Place::After(_)) => {
            clients.ensure_output_buffer(client);
            write(&mut client.output.ready);
        }
    }
    client.check_hard_limit(output_limit(&env.config, client).hard_bytes);
    clients.mark_for_flush(client);
}

pub(super) fn null(proto: Proto) -> &'static [u8] {
    match proto {
        Proto::Resp2 => b"$-1\r\n",
        Proto::Resp3 => b"_\r\n",
    }
}
