//! Deprecated forwarders.

use super::blocking::WaitRequest;
use crate::session::client::Client;
use crate::shard::Shard;
use crate::transaction::waiters::Waiter;

impl Shard {
    #[deprecated(note = "use transactions::multi::forget_block(&mut self.batches, client)")]
    pub(in crate::shard) fn forget_block(&mut self, client: &mut Client) -> Option<()> {
        super::multi::forget_block(&mut self.batches, client)
    }

    #[deprecated(note = "use self.transactions.register_waiter(requests); self.set_gates()")]
    pub(in crate::shard) fn register_waiter(&mut self, requests: Vec<WaitRequest>) {
        self.transactions.register_waiter(requests);
        self.set_gates();
    }

    #[deprecated(note = "use self.transactions.remove_waiter(waiter); self.set_gates()")]
    pub(in crate::shard) fn remove_waiter(&mut self, waiter: Waiter) {
        self.transactions.remove_waiter(waiter);
        self.set_gates();
    }
}
