//! A sender and a receiver of messages, through a channel or through a key on which the receiver blocks.

use super::Round;
use super::client::{Client, Interrupted};
use super::plan::size_up_to;
use super::templates::value;
use crate::common::{Reply, Rng};
use crate::differential::generator::{with, words};

/// The commands of sender and receiver. `K` is the channel or key, and `#` the number of earlier messages.
pub(super) const CHANNELS: [(&str, &str); 3] =
    [("PUBLISH K", "SUBSCRIBE K"), ("PUBLISH K", "PSUBSCRIBE K*"), ("SPUBLISH K", "SSUBSCRIBE K")];
const QUEUES: [(&str, &str); 4] = [
    ("RPUSH K", "BLPOP K:empty K 0"),
    ("RPUSH K", "BLMOVE K K:done LEFT RIGHT 0"),
    ("ZADD K #", "BZPOPMIN K K:empty 0"),
    ("XADD K #-1 field", "XREAD COUNT 1 BLOCK 0 STREAMS K #-0"),
];

pub(super) fn run(round: &Round, rng: &mut Rng) -> Result<(), Interrupted> {
    let plan = round.nodes.plan;
    let is_channel = plan.may_evict(false) || rng.chance(2);
    let ((send, receive), name) = (rng.pick(if is_channel { &CHANNELS[..] } else { &QUEUES }), rng.next());
    let command = |text: &str, number: usize| {
        words(&text.replace(" K", &format!(" messages:{name}")).replace('#', &number.to_string()))
    };
    let (mut sender, mut receiver) = (Client::connect(round.nodes, rng)?, Client::connect(round.nodes, rng)?);
    if is_channel {
        receiver.send(vec![command(receive, 0)])?;
        let confirmation = receiver.read()?;
        if !contains(&confirmation, &Reply::Int(1)) {
            return Err(receiver.reject(0, &confirmation, &"one subscription"));
        }
    }
    let mut numbers = 0..0;
    while !round.is_over() && numbers.end < 300 {
        numbers = numbers.end..numbers.end + size_up_to(rng, 60);
        let message = |number| [format!("{number};").into_bytes(), value(rng, plan.max_value_bytes / 4)].concat();
        let messages: Vec<Vec<u8>> = numbers.clone().map(message).collect();
        if !is_channel {
            receiver.send(numbers.clone().map(|number| command(receive, number)).collect())?;
        }
        let commands = numbers.clone().zip(&messages).map(|(number, text)| with(command(send, number), [text.clone()]));
        let mut replies = Vec::new();
        sender.exchange(commands.collect(), messages.len(), &mut replies)?;
        for (index, (reply, message)) in replies.iter().zip(messages).enumerate() {
            if reply.is_error() {
                return Err(sender.reject(index, reply, &"no error"));
            }
            // A failover may have parted the two clients.
            if *reply == Reply::Int(0) && sender.may_see_outage() {
                return Err(Interrupted);
            }
            let (received, message) = (receiver.read()?, Reply::Bulk(message));
            if !contains(&received, &message) {
                return Err(receiver.reject(index, &received, &message));
            }
            if is_channel && *reply != Reply::Int(1) {
                return Err(sender.reject(index, reply, &1));
            }
        }
    }
    sender.ask(&format!("DEL messages:{name} messages:{name}:done")).map(drop)
}

fn contains(reply: &Reply, part: &Reply) -> bool {
    match reply {
        Reply::Array(_) | Reply::Push(_) | Reply::Map(_) => reply.items().iter().any(|item| contains(item, part)),
        _ => reply == part,
    }
}
