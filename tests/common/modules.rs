//! Starts Redis 8.8 with the real modules whose types Basalt has built in. Only `tests/peers.sh` runs such tests.

use super::{Kind, Node, skip};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Module {
    Bloom,
    Json,
}

impl Module {
    /// Starts Redis 8.8 with this module. If its variable is not set, reports the test as skipped and returns `None`.
    #[track_caller]
    pub(crate) fn start_redis(self, directives: &[(&str, &str)]) -> Option<Node> {
        let variable = match self {
            Module::Bloom => "REDISBLOOM_MODULE",
            Module::Json => "REJSON_MODULE",
        };
        let Ok(path) = std::env::var(variable) else {
            skip(&format!("{variable} does not name the module's file"));
            return None;
        };
        Some(Node::start(Kind::Redis8, &[&[("bind", "127.0.0.1"), ("loadmodule", &path)], directives].concat()))
    }
}
