//! Selects the clients that CLIENT LIST shows and CLIENT KILL closes.

use super::ClientInfo;
use super::filter::{Filter, FilterContext, Subcommand};
use crate::commands::Error;
use crate::resp::{Args, Writer};

/// The parsed arguments of CLIENT LIST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListRequest {
    pub filter: Filter,
    /// The client IDs given with the ID filter. If there are any, clients are listed in this order, and a repeated ID
    /// is listed repeatedly.
    ids: Vec<i64>,
}

impl ListRequest {
    /// Parses the arguments of CLIENT LIST.
    pub(crate) fn parse(args: &Args<'_>, existing: &FilterContext<'_>) -> Result<ListRequest, Error> {
        Filter::parse(args, Subcommand::List, existing).map(|(filter, ids)| ListRequest { filter, ids })
    }

    /// Builds the CLIENT LIST reply from the clients of all shards, oldest connection first unless IDs were requested.
    /// `me` is the ID of the calling client. Requested IDs may repeat without limit, so this returns `None` if their
    /// lines exceed `max_bytes`.
    pub(crate) fn render<'a>(
        &self,
        clients: impl IntoIterator<Item = &'a ClientInfo>,
        me: u64,
        max_bytes: usize,
    ) -> Option<String> {
        let mut clients: Vec<_> = clients.into_iter().filter(|client| self.filter.matches(client, me)).collect();
        clients.sort_by_key(|client| client.id);
        let mut text = String::new();
        if self.ids.is_empty() {
            clients.iter().for_each(|client| client.write_line(&mut text));
        }
        for id in &self.ids {
            if let Ok(index) = clients.binary_search_by_key(id, |client| client.id as i64) {
                clients[index].write_line(&mut text);
            }
            if text.len() > max_bytes {
                return None;
            }
        }
        Some(text)
    }
}

/// The syntax used for CLIENT KILL, which determines its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KillForm {
    /// `CLIENT KILL addr`.
    Address,
    /// `CLIENT KILL option value ...`.
    Filters,
}

/// The parsed arguments of CLIENT KILL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KillRequest {
    pub form: KillForm,
    pub filter: Filter,
}

impl KillRequest {
    /// Parses the arguments of CLIENT KILL.
    pub(crate) fn parse(args: &Args<'_>, existing: &FilterContext<'_>) -> Result<KillRequest, Error> {
        match args.len() {
            ..3 => Err(Error::Syntax),
            3 => Ok(KillRequest { form: KillForm::Address, filter: Filter::of_address(args.get(2)) }),
            _ => {
                Ok(KillRequest { form: KillForm::Filters, filter: Filter::parse(args, Subcommand::Kill, existing)?.0 })
            }
        }
    }

    /// Returns whether to close `client`. `me` is the ID of the calling client.
    pub(crate) fn matches(&self, client: &ClientInfo, me: u64) -> bool {
        self.filter.matches(client, me)
    }

    /// Writes the reply. `killed` is the number of closed clients.
    pub(crate) fn write_reply(&self, out: &mut Writer<'_>, killed: u64) {
        match (self.form, killed) {
            (KillForm::Address, 0) => out.error("ERR No such client"),
            (KillForm::Address, _) => out.ok(),
            (KillForm::Filters, _) => out.int(killed as i64),
        }
    }
}
