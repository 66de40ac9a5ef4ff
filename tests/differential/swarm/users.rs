//! An operator who changes a group's users. Every member must end with the changes that were acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Round;
use super::checks::eventually;
use super::nodes::Nodes;
use super::plan::size_up_to;
use crate::common::Rng;
use crate::common::conn::is_gone;

const USERS: usize = 40;

/// The key patterns that each user may have, or `None` for a deleted user. A change that fails may still take effect.
#[derive(Default)]
pub(super) struct Users(BTreeMap<String, Vec<Option<String>>>);

impl Users {
    pub(super) fn change_until_over(&mut self, round: &Round, rng: &mut Rng) {
        while !round.is_over() {
            std::thread::sleep(Duration::from_millis(5));
            let name = format!("swarm{}", rng.below(USERS));
            let pattern = (!rng.chance(4)).then(|| format!("~{}{}", rng.next(), "x".repeat(size_up_to(rng, 500))));
            let line = match &pattern {
                Some(pattern) => format!("ACL SETUSER {name} reset {pattern}\r\n"),
                None => format!("ACL DELUSER {name}\r\n"),
            };
            let Ok(mut conn) = round.nodes.primary().try_conn() else { continue };
            let reply = conn.send_raw(line.as_bytes()).and_then(|()| conn.read());
            assert!(reply.as_ref().err().is_none_or(is_gone), "{line}: {reply:?}");
            let possible = self.0.entry(name).or_insert(vec![None]);
            // A replica answers a deletion of a user that it does not know yet with 0.
            if reply.is_ok_and(|reply| !reply.is_error() && (pattern.is_some() || reply.int() == 1)) {
                possible.clear();
            }
            possible.push(pattern);
        }
    }

    pub(super) fn assert_all_members_agree(&self, nodes: &Nodes) {
        eventually(|| {
            nodes.wait_for_primary();
            let reply = nodes.primary().cmd(&format!("ACL SETUSER last reset ~{}", nodes.work.load(Relaxed)));
            if reply.is_error() { Err(format!("an undisturbed group answers {reply:?}")) } else { Ok(()) }
        });
        for (name, possible) in &self.0 {
            eventually(|| {
                let users = nodes.all.iter().map(|node| node.cmd(&format!("ACL GETUSER {name}")));
                let patterns: Vec<_> =
                    users.map(|user| (!user.is_nil()).then(|| user.get("keys").unwrap().text())).collect();
                let is_right = possible.contains(&patterns[0]) && patterns.iter().all(|it| *it == patterns[0]);
                if is_right { Ok(()) } else { Err(format!("{name} has {patterns:?}, not one of {possible:?}")) }
            });
        }
    }
}
