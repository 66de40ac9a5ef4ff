//! The hello message, with which Sentinels discover each other and announce the current primary. `monitor.rs` sends it,
//! and `peers.rs` and `hints.rs` act on it.
//!
//! The format is `ip,port,run id,epoch,group,primary ip,primary port,config epoch`. It is published on every node of
//! the group and sent to every other Sentinel.

use super::address::{Address, is_host};

pub(crate) const CHANNEL: &str = crate::pubsub::SENTINEL_CHANNEL;

/// The highest accepted epoch. No real count reaches it, and twice its value does not overflow.
const MAX_EPOCH: u64 = 1 << 62;
const MAX_RUN_ID_LENGTH: usize = 40;

/// Returns whether `text` is a valid run ID for a Sentinel.
pub(crate) fn is_id(text: &str) -> bool {
    (1..=MAX_RUN_ID_LENGTH).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

pub(crate) fn parse_epoch(text: &str) -> Option<u64> {
    text.parse().ok().filter(|epoch| *epoch <= MAX_EPOCH)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub sentinel: Address,
    pub run_id: String,
    pub epoch: u64,
    pub group: String,
    pub primary: Address,
    pub config_epoch: u64,
}

impl Hello {
    pub(crate) fn parse(text: &str) -> Option<Hello> {
        let fields: Vec<&str> = text.split(',').collect();
        let [host, port, run_id, epoch, group, primary, primary_port, config_epoch] = fields[..] else { return None };
        if !is_id(run_id) || !is_host(host) || !is_host(primary) {
            return None;
        }
        Some(Hello {
            sentinel: Address::new(host, port.parse().ok()?),
            run_id: run_id.to_owned(),
            epoch: parse_epoch(epoch)?,
            group: group.to_owned(),
            primary: Address::new(primary, primary_port.parse().ok()?),
            config_epoch: parse_epoch(config_epoch)?,
        })
    }

    pub(crate) fn text(&self) -> String {
        let Hello { sentinel, run_id, epoch, group, primary, config_epoch } = self;
        format!(
            "{},{},{run_id},{epoch},{group},{},{},{config_epoch}",
            sentinel.host, sentinel.port, primary.host, primary.port
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redis_hello_is_parsed() {
        let text = "127.0.0.1,26379,00000000000000000000000000000000000000aa,5,mymaster,127.0.0.1,6379,4";
        let hello = Hello::parse(text).expect("a valid hello");
        assert_eq!((hello.epoch, hello.config_epoch, hello.group.as_str()), (5, 4, "mymaster"));
        assert_eq!(hello.text(), text);
    }

    #[test]
    fn a_malformed_hello_is_rejected() {
        let whole = "127.0.0.1,26379,aa,5,mymaster,127.0.0.1,6379,4";
        for cut in 0..whole.len() - 1 {
            let hello = Hello::parse(&whole[..cut]);
            assert!(hello.is_none(), "{}", &whole[..cut]);
        }
        let wrong = [
            "127.0.0.1,99999,aa,5,g,::1,1,4",
            "h,1,a a,5,g,::1,1,4",
            "h,1,,5,g,::1,1,4",
            "h,1,a,-5,g,::1,1,4",
            "h,1,a,18446744073709551615,g,::1,1,4",
            "h 1\nsentinel,1,a,5,g,::1,1,4",
            "h,1,a,5,g,::1 1,1,4",
        ];
        for wrong in wrong {
            assert!(Hello::parse(wrong).is_none(), "{wrong}");
        }
    }
}
