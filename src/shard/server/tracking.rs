//! CLIENT TRACKING: turns invalidation messages on or off for a client. `shard/push/tracking/` sends the messages.
//!
//! The tracking flag is kept on the client's shard and travels with each command. BCAST prefixes are known to all
//! live shards, and a redirection may target any of them. In those two cases the reply waits until they are updated.

use std::rc::Rc;

use crate::commands::clients::{NO_SUCH_REDIRECT, TrackingRequest, TrackingWanted};
use crate::commands::lookup::CommandId;
use crate::commands::{Error, Outcome};
use crate::resp::{Args, Out, Writer};
use crate::session::client::Client;
use crate::session::table::ClientTable;
use crate::shard::mesh::tasks::{TaskCall, sync_with_live};
use crate::shard::{Env, Shard, ShardIo};
use crate::tracking::{Redirect, Tracker};

impl Shard {
    fn set_tracking(
        &mut self,
        io: &mut ShardIo,
        client: &mut Client,
        wanted: Result<TrackingWanted, Error>,
        redirect: Option<Redirect>,
    ) -> Outcome {
        let options = match wanted? {
            TrackingWanted::On(options) => options,
            TrackingWanted::Off => {
                self.stop_tracking(io, client);
                return Ok(());
            }
        };
        let mut settings = options.apply(client.tracking.as_deref())?;
        settings.redirect = redirect;
        self.tracking.enable(&self.env, &mut self.gates, io, client, settings);
        self.update_recording();
        Ok(())
    }

    /// Turns a client's tracking off, if it is on.
    pub(in crate::shard) fn stop_tracking(&mut self, io: &mut ShardIo, client: &mut Client) {
        if self.tracking.disable(&self.env, &mut self.gates, io, client) {
            self.update_recording();
        }
    }

    pub(super) fn client_tracking(&mut self, io: &mut ShardIo, client: &mut Client, id: CommandId, args: &Args<'_>) {
        let request = TrackingRequest::parse(args);
        let broadcasts = matches!(&request.wanted, Ok(TrackingWanted::On(options)) if options.is_broadcast());
        if !self.env.is_alone() && (broadcasts || request.redirect.is_some()) {
            return self.start_call(client, id, args, tracking);
        }
        self.answer(client, id, args, |shard, client, out| {
            let redirect = match request.redirect {
                // A client can redirect to itself. Looking it up would fail, because a client is taken out of the
                // connection table while its command runs.
                Some(id) if id == client.id as i64 => Some(redirect_to(&shard.env, client)),
                Some(id) => Some(redirect_here(&shard.env, &shard.clients, id).ok_or(NO_SUCH_REDIRECT)?),
                None => None,
            };
            shard.set_tracking(io, client, request.wanted, redirect)?;
            Writer::new(out, client.session.proto).ok();
            Ok(())
        });
    }
}

/// Creates a tracking redirection to `client`. Also pins the client to its shard, because the redirection addresses it
/// by shard and socket.
fn redirect_to(env: &Env, client: &Client) -> Redirect {
    client.placement.pinned.set(true);
    Redirect { id: client.id, target: Some(Tracker { shard: env.id, socket: client.socket }) }
}

/// Creates a redirection to the client with this id, if it is on this shard.
fn redirect_here(env: &Env, clients: &ClientTable, id: i64) -> Option<Redirect> {
    let id = u64::try_from(id).ok()?;
    let connection = clients.iter().find(|connection| connection.client.id == id)?;
    Some(redirect_to(env, &connection.client))
}

async fn tracking(call: Rc<TaskCall>) -> Result<Out, Error> {
    let TrackingRequest { redirect, wanted } = TrackingRequest::parse(&call.args());
    let redirect = match redirect {
        None => None,
        Some(id) => {
            let found = call.on_all_clients(move |shard, _| redirect_here(&shard.env, &shard.clients, id)).await;
            Some(found.into_iter().flatten().next().ok_or(NO_SUCH_REDIRECT)?)
        }
    };
    let set = call.here(|shard, io| {
        let socket = call.socket;
        shard.with_connection(socket, |shard, connection| {
            shard.set_tracking(io, &mut connection.client, wanted, redirect)
        })
    });
    // A disconnected client gets no reply anyway.
    set.unwrap_or(Ok(()))?;
    // Wait until the other shards have the BCAST prefixes.
    sync_with_live(&call.core).await;
    call.ok()
}
