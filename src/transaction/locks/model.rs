//! A reference model of the lock table for tests: a list of requests in arrival order, each checked against all earlier
//! ones.

use super::{Claims, Mode, Ticket};

pub(super) struct Model {
    requests: Vec<ModelRequest>,
}

struct ModelRequest {
    ticket: Ticket,
    claims: Claims,
    granted: bool,
}

/// Returns whether two requests cannot hold their locks at the same time.
pub(super) fn conflict(a: &Claims, b: &Claims) -> bool {
    let writes = |claims: &Claims| {
        claims.whole == Some(Mode::Exclusive) || claims.keys.iter().any(|(_, mode)| *mode == Mode::Exclusive)
    };
    let over_shard = |a: &Claims, b: &Claims| match a.whole {
        Some(Mode::Exclusive) => true,
        Some(Mode::Shared) => writes(b),
        None => false,
    };
    let over_keys = a.keys.iter().any(|(key, mode)| {
        b.keys.iter().any(|(other, theirs)| key == other && (*mode == Mode::Exclusive || *theirs == Mode::Exclusive))
    });
    over_shard(a, b) || over_shard(b, a) || over_keys
}

impl Model {
    pub(super) fn new() -> Model {
        Model { requests: Vec::new() }
    }

    /// Returns whether a new request would have to wait.
    pub(super) fn would_wait(&self, claims: &Claims) -> bool {
        self.requests.iter().any(|known| conflict(claims, &known.claims))
    }

    /// Adds a request and returns whether it is granted immediately.
    pub(super) fn enter(&mut self, ticket: Ticket, claims: &Claims) -> bool {
        assert!(self.requests.iter().all(|known| known.ticket != ticket), "each ticket names one request");
        let granted = !self.would_wait(claims);
        self.requests.push(ModelRequest { ticket, claims: claims.clone(), granted });
        granted
    }

    /// Removes a request and returns the requests that are granted as a result, in order.
    pub(super) fn leave(&mut self, ticket: Ticket) -> Vec<Ticket> {
        let at = self.requests.iter().position(|known| known.ticket == ticket).expect("a request leaves once");
        self.requests.remove(at);
        let mut granted = Vec::new();
        for at in 0..self.requests.len() {
            let (earlier, rest) = self.requests.split_at_mut(at);
            let request = &mut rest[0];
            if !request.granted && !earlier.iter().any(|other| conflict(&request.claims, &other.claims)) {
                request.granted = true;
                granted.push(request.ticket);
            }
        }
        granted
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn waiting(&self) -> usize {
        self.requests.iter().filter(|known| !known.granted).count()
    }
}
