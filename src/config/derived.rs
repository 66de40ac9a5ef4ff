//! Settings that are computed from directives, such as default ports and effective limits.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::directives::Config;
use super::fields::{AppendFsync, Balance, Permission, RdbDialect, TlsAuthClients};
use crate::base::cgroup;
use crate::base::margin::{Margin, SPARE_BYTES_PER_SHARD};
use crate::resp::parser::MAX_BULK_BYTES;

const DEFAULT_CORE_PORT_OFFSET: u16 = 1000;
pub const BUS_PORT_OFFSET: u16 = 10_000;
const GROUP_SENTINEL_PORT_OFFSET: u16 = 20_000;
const DEFAULT_PIDFILE: &str = "/var/run/basalt.pid";

impl Config {
    /// Returns the maximum string size: `proto-max-bulk-len`, capped at the parser's limit.
    #[inline]
    pub fn max_bulk_bytes(&self) -> u64 {
        self.proto_max_bulk_len.min(MAX_BULK_BYTES)
    }

    /// Returns `tcp-keepalive`, the idle time before TCP keepalive probes. Zero disables them.
    pub(crate) fn keepalive(&self) -> Duration {
        Duration::from_secs(self.tcp_keepalive.into())
    }

    /// Returns whether `appendfsync always` is in effect. If so, a reply is held back until the writes that it depends
    /// on are on disk.
    #[inline]
    pub fn syncs_always(&self) -> bool {
        self.appendonly && self.appendfsync == AppendFsync::Always
    }

    /// Returns the effective `replica-read-only`. A member of a group never takes writes as a replica.
    #[inline]
    pub(crate) fn is_read_only_as_replica(&self) -> bool {
        self.replica_read_only || self.group.is_some()
    }

    /// Returns the effective `replica-ignore-maxmemory`. A member of a group keeps every write of its primary.
    #[inline]
    pub(crate) fn ignores_maxmemory_as_replica(&self) -> bool {
        self.replica_ignore_maxmemory || self.group.is_some()
    }

    /// Returns the effective `aof-load-skip-failed`. A member's offset would claim the writes that it has skipped.
    pub(crate) fn skips_failed_commands(&self) -> bool {
        self.aof_load_skip_failed && self.group.is_none()
    }

    /// Returns the `rdb-dialect` of the node's own files. Valkey's lacks state that a member must keep in a restart.
    pub(crate) fn dialect_of_files(&self) -> RdbDialect {
        if self.group.is_some() { RdbDialect::Redis } else { self.rdb_dialect }
    }

    /// Returns the effective `shards-balance`. Core endpoints disable balancing, because their clients are not notified
    /// when a slot moves to another shard.
    pub fn balance(&self) -> Balance {
        if self.core_endpoints { Balance::No } else { self.shards_balance }
    }

    /// Returns the effective `shards-implicit-tags`. Clients that route by slot need each key in Redis's slot.
    pub(crate) fn implicit_tags(&self) -> &[String] {
        if self.cluster_enabled || self.core_endpoints { &[] } else { &self.shards_implicit_tags }
    }

    /// Returns the number of shards that the container's memory limit allows.
    pub(crate) fn max_shards(&self) -> usize {
        cgroup::memory_limit().map_or(usize::MAX, |_| Margin::now().max_shards(self.maxmemory as usize))
    }

    /// Fails with the reason if the container's memory limit has no room for `wanted` shards.
    pub(crate) fn check_room_for_shards(&self, wanted: usize) -> Result<(), String> {
        let fitting = self.max_shards();
        if wanted <= fitting {
            return Ok(());
        }
        Err(format!(
            "The memory limit of the {} has room for {fitting} shards, not {wanted}. Each needs {} MiB above maxmemory.",
            cgroup::limit_source(),
            SPARE_BYTES_PER_SHARD >> 20
        ))
    }

    /// Returns the allowed range for the number of active shards, given that the process has `started` shards.
    pub fn active_shards(&self, started: usize) -> RangeInclusive<usize> {
        let bounded = |count: u32, most: usize| if count == 0 { most } else { most.min(count as usize) };
        let most = bounded(self.shards_active, bounded(self.shards, started)).min(self.max_shards());
        if self.shards_active == 0 && self.balance() == Balance::Yes { 1..=most } else { most..=most }
    }

    /// Returns the port of the core endpoint of `shard`, or `None` if it would exceed 65535.
    pub fn core_port(&self, shard: u32) -> Option<u16> {
        let base = match self.core_port_base {
            0 => self.main_port().checked_add(DEFAULT_CORE_PORT_OFFSET)?,
            base => base,
        };
        base.checked_add(u16::try_from(shard).ok()?)
    }

    /// Returns the cluster bus port, or `None` if it would exceed 65535.
    pub fn bus_port(&self) -> Option<u16> {
        match self.cluster_port {
            0 => if self.tls_cluster { self.tls_port } else { self.port }.checked_add(BUS_PORT_OFFSET),
            port => Some(port),
        }
    }

    /// Returns a member's Sentinel port, or `None` if it is disabled or would exceed 65535.
    pub fn sentinel_port_of_group(&self) -> Option<u16> {
        match self.group_sentinel_port {
            -1 => self.main_port().checked_add(GROUP_SENTINEL_PORT_OFFSET),
            port => u16::try_from(port).ok().filter(|port| *port != 0),
        }
    }

    /// Returns the descriptors that each of `maxclients` may need. A member's Sentinel port and primary port each take
    /// as many connections again, and the primary port may dial the primary for each.
    pub(crate) fn descriptors_per_client(&self) -> u64 {
        let for_ports =
            u64::from(self.sentinel_port_of_group().is_some()) + 2 * u64::from(self.group_primary_port != 0);
        if self.group.is_some() { 1 + for_ports } else { 1 }
    }

    /// Returns the most TCP listeners that one shard has.
    pub(crate) fn listeners_per_shard(&self) -> u64 {
        let ports = [self.port != 0, self.tls_port != 0, self.core_endpoints];
        self.bind.len() as u64 * ports.into_iter().map(u64::from).sum::<u64>()
    }

    /// Returns whether this node shares its users with a group.
    pub(crate) fn replicates_users(&self) -> bool {
        self.group_replicate_acl && self.group.is_some()
    }

    /// Whether clients can get maintenance notifications.
    pub(crate) fn sends_notices(&self) -> bool {
        self.group_client_notices && self.group.is_some()
    }

    /// Whether the node belongs to a cluster whose shards are groups.
    pub(crate) fn is_in_group_cluster(&self) -> bool {
        self.cluster_enabled && self.group.is_some()
    }

    /// Returns the path of the PID file, if there is one. `in_background` is set if the process has daemonized.
    pub fn pidfile_path(&self, in_background: bool) -> Option<PathBuf> {
        match (self.pidfile.is_empty(), in_background) {
            (true, false) => None,
            (true, true) => Some(PathBuf::from(DEFAULT_PIDFILE)),
            (false, _) => Some(PathBuf::from(&self.pidfile)),
        }
    }

    /// Returns whether the configuration has any address to listen on.
    pub fn listens_anywhere(&self) -> bool {
        (self.main_port() != 0 && !self.bind.is_empty()) || !self.unixsocket.is_empty()
    }

    /// Returns whether only a password keeps other machines out: protected mode is off, and a port that asks for no
    /// certificate listens on more than loopback.
    pub(crate) fn admits_other_machines(&self) -> bool {
        let has_open_port = self.port != 0 || (self.tls_port != 0 && self.tls_auth_clients != TlsAuthClients::Yes);
        !self.protected_mode && has_open_port && !self.binds_only_loopback()
    }

    /// Returns whether other machines can use the cluster bus without a certificate.
    pub(crate) fn has_open_bus(&self) -> bool {
        self.cluster_enabled && self.group.is_none() && !self.tls_cluster && !self.binds_only_loopback()
    }

    fn binds_only_loopback(&self) -> bool {
        let is_local = |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        self.bind.iter().all(|address| is_local(&address.host))
    }

    /// Returns whether `permission` allows a client that connects from `origin`.
    pub fn permits(permission: Permission, origin: Origin) -> bool {
        match permission {
            Permission::No => false,
            Permission::Yes => true,
            Permission::Local => origin == Origin::Local,
        }
    }
}

/// Where a client is connected from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This machine: a loopback address or the Unix socket.
    Local,
    Remote,
}
