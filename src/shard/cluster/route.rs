//! The cluster redirection rules and their replies (MOVED, ASK, TRYAGAIN, CROSSSLOT, CLUSTERDOWN), as functions of a
//! topology. Their order and error texts match Redis and Valkey. Applies `cluster-allow-reads-when-down`,
//! `cluster-allow-pubsubshard-when-down` and `cluster-preferred-endpoint-type`. `checks.rs` calls the rules.

use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use crate::commands::traits::CombinedFlags;
use crate::commands::{Command, Error, Flags, keys};
use crate::config::{Config, EndpointType};
use crate::resp::Args;
use crate::session::Routing;
use crate::slots::{Endpoint, NodeIndex, SLOTS, SlotSet, Topology, slot_of};

/// Why a command does not run on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Redirect {
    Moved(u16, NodeIndex),
    Ask(u16, NodeIndex),
    TryAgain,
    /// The slot is about to belong to another group.
    Closed,
    CrossSlot,
    Unassigned,
    Down,
    DownForWrites,
}

/// The condition under which a command on a slot is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServeCondition {
    Always,
    /// The slot is migrating to the given node. The command is served only if all its keys are still here.
    Migrating(NodeIndex),
    /// The slot is being imported. The command is served only if it has one key, or all its keys are already here.
    Importing,
}

/// Which keys of a command or MULTI block are present, in an open slot (one that is being migrated key by key).
#[derive(Default)]
pub(super) struct Presence {
    pub any_present: bool,
    pub any_missing: bool,
    pub several: bool,
    /// Whether the command is a MOVE or COPY to another database. The destination key may be on the other node.
    pub crosses_databases: bool,
}

impl ServeCondition {
    pub(super) fn check_presence(self, slot: u16, keys: &Presence) -> Result<(), Redirect> {
        match self {
            ServeCondition::Migrating(_) | ServeCondition::Importing if keys.crosses_databases => {
                Err(Redirect::TryAgain)
            }
            ServeCondition::Migrating(_) if keys.any_missing && keys.any_present => Err(Redirect::TryAgain),
            ServeCondition::Migrating(target) if keys.any_missing => Err(Redirect::Ask(slot, target)),
            ServeCondition::Importing if keys.any_missing && keys.several => Err(Redirect::TryAgain),
            ServeCondition::Always | ServeCondition::Migrating(_) | ServeCondition::Importing => Ok(()),
        }
    }
}

/// The routing requirements of a command or MULTI block: its slot and its kind of access.
#[derive(Clone, Copy, Default)]
pub(super) struct RoutingRequirements {
    pub slot: Option<u16>,
    /// The combined command flags of the commands that have keys.
    traits: CombinedFlags,
}

impl RoutingRequirements {
    pub(super) fn of(command: &Command, args: &Args<'_>) -> Result<RoutingRequirements, Redirect> {
        RoutingRequirements::default().and(command, args)
    }

    pub(super) fn and(mut self, command: &Command, args: &Args<'_>) -> Result<RoutingRequirements, Redirect> {
        let (mut names_any, mut crosses) = (false, false);
        keys::for_each_routing_arg(command, args, |index| {
            let slot = slot_of(args.get(index));
            names_any = true;
            crosses |= *self.slot.get_or_insert(slot) != slot;
        });
        if names_any {
            let flags = if moves_keys(command) { command.flags | Flags::ASKING } else { command.flags };
            self.traits = self.traits.and(CombinedFlags::of_flags(flags));
        }
        if crosses { Err(Redirect::CrossSlot) } else { Ok(self) }
    }

    /// Marks these requirements as a write if the command flags in `traits` include WRITE. For a script, `traits`
    /// includes the flags that the script declares.
    pub(super) fn with(mut self, traits: CombinedFlags) -> RoutingRequirements {
        if traits.flags().has(Flags::WRITE) && !self.writes() {
            self.traits = self.traits.and(CombinedFlags::of_flags(Flags::WRITE));
        }
        self
    }

    fn writes(self) -> bool {
        self.traits.flags().has(Flags::WRITE)
    }

    fn all_have(self, flag: Flags) -> bool {
        !self.traits.missing_flags().has(flag)
    }
}

/// Whether the command is MIGRATE, which runs on both the source and the target of a migrating slot regardless of which
/// keys are present.
pub(super) fn moves_keys(command: &Command) -> bool {
    command.name == "migrate"
}

/// A topology, prepared for routing.
pub(super) struct View {
    pub topology: Arc<Topology>,
    /// The slots of this node or its primary that are neither migrating nor importing. Empty while the cluster is down.
    stable: SlotSet,
    /// The slots that this node owns, or imports key by key as a primary.
    pub writable: SlotSet,
    is_replica: bool,
}

impl Default for View {
    fn default() -> View {
        /// A topology takes 32 KiB, so all shards share the empty one.
        static EMPTY: LazyLock<Arc<Topology>> = LazyLock::new(Arc::default);
        View::new(EMPTY.clone())
    }
}

impl View {
    pub(super) fn new(topology: Arc<Topology>) -> View {
        let (is_replica, mut writable) = (topology.primary.is_some(), topology.slots_of(Topology::MYSELF));
        writable.extend(topology.importing.keys().copied().filter(|_| !is_replica));
        let mut view = View { is_replica, writable, topology, stable: SlotSet::default() };
        let Topology { migrating, importing, is_down, .. } = &*view.topology;
        if !is_down {
            view.stable = view.slots_of_self_or_primary();
            migrating.keys().chain(importing.keys()).for_each(|slot| view.stable.remove(*slot));
        }
        if let Some(group) = &view.topology.group {
            view.stable = match (view.is_replica, group.is_down) {
                (true, _) => view.stable.difference(&group.closed),
                (false, false) => view.stable.difference(&group.closed).difference(&group.held),
                (false, true) => SlotSet::default(),
            };
        }
        view
    }

    /// Whether every command on this slot runs here. This is the fast path that skips [`View::check_route`].
    #[inline]
    pub(super) fn serves_all(&self, slot: u16) -> bool {
        !self.is_replica && self.stable.contains(slot)
    }

    /// Whether a read-only command of a READONLY client runs here without further checks.
    #[inline]
    pub(super) fn serves_reads(&self, slot: u16, routing: Routing) -> bool {
        routing.has(Routing::READ_ONLY) && self.stable.contains(slot)
    }

    /// Whether a new command must wait for the next topology. A write without keys may concern any slot.
    pub(super) fn holds(&self, slot: Option<u16>, writes: bool) -> bool {
        self.topology.group.as_ref().is_some_and(|group| match slot {
            Some(slot) => group.held.contains(slot),
            None => writes && !group.held.is_empty(),
        })
    }

    pub(super) fn is_mine(&self, slot: u16) -> bool {
        self.topology.owner(slot) == Some(Topology::MYSELF)
    }

    /// Whether the slot belongs to this node or its primary.
    pub(super) fn is_owned_by_self_or_primary(&self, slot: u16) -> bool {
        self.topology.owner(slot) == Some(self.topology.primary.unwrap_or(Topology::MYSELF))
    }

    pub(super) fn slots_of_self_or_primary(&self) -> SlotSet {
        self.topology.slots_of(self.topology.primary.unwrap_or(Topology::MYSELF))
    }

    /// Returns the slots for which every command is redirected to another primary.
    pub(super) fn foreign_slots(&self) -> SlotSet {
        let mut slots = SlotSet::default();
        slots.insert_range(0, SLOTS - 1);
        self.topology.importing.keys().for_each(|slot| slots.remove(*slot));
        slots.difference(&self.slots_of_self_or_primary()).difference(&self.topology.slots_of(Topology::UNASSIGNED))
    }

    /// Whether this node owns the slot or is a primary importing it, so that clients may write to it while the cluster
    /// is up.
    pub(super) fn accepts_writes(&self, slot: u16) -> bool {
        self.writable.contains(slot)
    }

    /// Whether both views serve the same slots.
    pub(super) fn has_same_slots(&self, other: &View) -> bool {
        let (a, b) = (&self.topology, &other.topology);
        (a.is_down, a.primary, &a.importing, &a.owners) == (b.is_down, b.primary, &b.importing, &b.owners)
    }

    /// Makes all routing decisions that do not depend on which keys are present.
    pub(super) fn check_route(
        &self,
        demand: RoutingRequirements,
        routing: Routing,
        config: &Config,
    ) -> Result<ServeCondition, Redirect> {
        let Some(slot) = demand.slot.filter(|slot| !self.serves_all(*slot)) else { return Ok(ServeCondition::Always) };
        let topology = &*self.topology;
        let owner = topology.owner(slot).ok_or(Redirect::Unassigned)?;
        let is_pubsub = demand.all_have(Flags::PUBSUB);
        if topology.is_down {
            let is_allowed = if is_pubsub {
                config.cluster_allow_pubsubshard_when_down
            } else {
                config.cluster_allow_reads_when_down
            };
            if !is_allowed {
                return Err(Redirect::Down);
            }
            if demand.writes() {
                return Err(Redirect::DownForWrites);
            }
        }
        let mut needs_primary = demand.writes() || !(is_pubsub || routing.has(Routing::READ_ONLY));
        if let Some(group) = topology.group.as_ref().filter(|_| self.is_owned_by_self_or_primary(slot)) {
            needs_primary |= group.closed.contains(slot) || !self.is_replica;
            if needs_primary && group.is_down {
                return Err(group.fallback.map_or(Redirect::Down, |member| Redirect::Moved(slot, member)));
            }
            if !self.is_replica && group.closed.contains(slot) {
                return Err(Redirect::Closed);
            }
        }
        if self.is_replica && needs_primary {
            return Err(Redirect::Moved(slot, owner));
        }
        if self.is_owned_by_self_or_primary(slot) {
            return Ok(topology
                .migrating
                .get(&slot)
                .map_or(ServeCondition::Always, |target| ServeCondition::Migrating(*target)));
        }
        let asks = routing.has(Routing::ASKING) || demand.all_have(Flags::ASKING);
        if asks && topology.importing.contains_key(&slot) {
            Ok(ServeCondition::Importing)
        } else {
            Err(Redirect::Moved(slot, owner))
        }
    }

    /// Splits `slots` into ranges with one owner each. Slots without an owner are left out.
    pub(super) fn ranges_by_owner(&self, slots: &SlotSet) -> Vec<(NodeIndex, RangeInclusive<u16>)> {
        let mut ranges: Vec<(NodeIndex, RangeInclusive<u16>)> = Vec::new();
        for (slot, owner) in slots.iter().filter_map(|slot| Some((slot, self.topology.owner(slot)?))) {
            match ranges.last_mut() {
                Some((node, range)) if *node == owner && range.end() + 1 == slot => *range = *range.start()..=slot,
                _ => ranges.push((owner, slot..=slot)),
            }
        }
        ranges
    }

    /// Returns the address at which a client finds a slot on a node.
    pub(super) fn address(&self, node: NodeIndex, slot: u16, routing: Routing, config: &Config) -> String {
        let node = &self.topology.nodes[usize::from(node)];
        format!("{}:{}", host(node, routing, config), port(node, slot, routing))
    }

    /// Returns the error reply for a redirection.
    #[cold]
    pub(super) fn error(&self, redirect: Redirect, routing: Routing, config: &Config) -> Error {
        let to = |code: &str, slot, node| {
            Error::with(format!("{code} {slot} {}", self.address(node, slot, routing, config)))
        };
        match redirect {
            Redirect::Moved(slot, node) => to("MOVED", slot, node),
            Redirect::Ask(slot, node) => to("ASK", slot, node),
            Redirect::TryAgain => Error::text("TRYAGAIN Multiple keys request during rehashing of slot"),
            Redirect::Closed => Error::text("TRYAGAIN The slot is moving to another group"),
            Redirect::CrossSlot => Error::text("CROSSSLOT Keys in request don't hash to the same slot"),
            Redirect::Unassigned => Error::text("CLUSTERDOWN Hash slot not served"),
            Redirect::Down => Error::text("CLUSTERDOWN The cluster is down"),
            Redirect::DownForWrites => Error::text("CLUSTERDOWN The cluster is down and only accepts read commands"),
        }
    }
}

impl Redirect {
    /// Returns the error for a command called by a script. It must not look like a redirection, because the script may
    /// already have written.
    #[cold]
    pub(super) fn to_script_error(self, command: &str) -> Error {
        match self {
            Redirect::Moved(..) | Redirect::Ask(..) => {
                Error::text("ERR Script attempted to access a non local key in a cluster node")
            }
            Redirect::TryAgain | Redirect::Closed => Error::with(format!(
                "ERR Unable to execute command '{command}' in script because undeclared keys were accessed during rehashing of the slot"
            )),
            Redirect::CrossSlot => Error::with(format!(
                "ERR Command '{command}' in script attempted to access keys that don't hash to the same slot"
            )),
            Redirect::Unassigned => Error::text("ERR Script attempted to access a slot not served"),
            Redirect::Down => Error::text("ERR Script attempted to execute a command while the cluster is down"),
            Redirect::DownForWrites => {
                Error::text("ERR Script attempted to execute a write command while the cluster is down and readonly")
            }
        }
    }
}

fn host<'a>(node: &'a Endpoint, routing: Routing, config: &Config) -> &'a str {
    let for_clients = if routing.has(Routing::IPV6) { &node.client_ipv6 } else { &node.client_ipv4 };
    match config.cluster_preferred_endpoint_type {
        EndpointType::Ip if for_clients.is_empty() => &node.ip,
        EndpointType::Ip => for_clients,
        EndpointType::Hostname if node.hostname.is_empty() => "?",
        EndpointType::Hostname => &node.hostname,
        EndpointType::Unknown => "",
    }
}

fn port(node: &Endpoint, slot: u16, routing: Routing) -> u16 {
    let uses_tls = routing.has(Routing::TLS);
    let (for_clients, port) =
        if uses_tls { (node.client_tls_port, node.tls_port) } else { (node.client_port, node.port) };
    let endpoint = node
        .core_endpoints
        .iter()
        .find(|endpoint| node.core_endpoints_use_tls == uses_tls && endpoint.slots.contains(&slot));
    endpoint.map_or(if for_clients == 0 { port } else { for_clients }, |endpoint| endpoint.port)
}
