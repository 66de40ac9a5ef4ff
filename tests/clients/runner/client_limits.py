"""The cells whose cause is in the client. They are reported, but do not fail a run. A lost write is never excused."""

import re
from dataclasses import dataclass

from .cells import Cell


@dataclass(frozen=True)
class Limit:
    # Patterns for `client/route/work` and for the event's name.
    cells: str
    events: str
    # The place in the client's source, and what the client does there.
    source: str
    # deploy/manual/clients.md gives the same advice.
    remedy: str
    # A pattern for the finding's text.
    finding: str = "recovered late|did not recover"
    # Whether --timeouts applies the remedy, and must therefore meet the goal.
    ends_with_timeouts: bool = True
    # The shortest outage that this cause gives. A finding with a shorter one has another cause.
    min_outage_seconds: float = 0.0
    # The earliest time after the event at which this cause gives its error.
    min_delay_seconds: float = 0.0

    def covers(self, cell: Cell, event: str, finding: str, delay_seconds: float) -> bool:
        if cell.has_timeouts and self.ends_with_timeouts:
            return False
        if cell.outage < self.min_outage_seconds or delay_seconds < self.min_delay_seconds:
            return False
        return all(map(re.fullmatch, (self.cells, self.events, self.finding), (cell.name, event, finding)))


LIMITS = {
    "end-of-forwarding": Limit(
        "(predis|phpredis|jedis|rueidis|glide|node-redis)/(primary|haproxy)/.*",
        "failover|sentinel-failover|rolling-restart",
        source="They get no notice, and pass on the close of a connection without repeating its command.",
        remedy="Repeat after an error, or set a long group-forwarding-time.",
        finding=r".*(rror (while reading|on connection)|Socket closed unexpectedly|end of stream|EOF|channel closed).*|leaked lock",
        ends_with_timeouts=False,
    ),
    "phpredis-lost-command": Limit(
        "phpredis/(primary|haproxy)/.*",
        "failover|sentinel-failover|rolling-restart",
        source="If it sees a close between its write and its read, it reconnects and waits without repeating the command.",
        remedy="Set a read timeout, or a long group-forwarding-time.",
        finding="did not recover",
    ),
    "lettuce-frozen": Limit(
        "(spring|lettuce)/sentinel/.*",
        "freeze",
        source="RedisClient.lookupRedis runs only to connect, and a command's timeout closes no connection.",
        remedy="Use the primary port or HAProxy.",
        ends_with_timeouts=False,
    ),
    "lettuce-dead-node": Limit(
        "(spring|lettuce)/cluster/.*",
        "kill",
        source="PooledClusterConnectionProvider.isStale keeps a listed node's connection, with its queued commands.",
        remedy="Set a command timeout and a periodic refresh.",
    ),
    "lettuce-shard-channel": Limit(
        "lettuce/cluster/ssubscribe",
        "rolling-restart|cut-off|add-group|remove-group|transfer|series",
        source="PubSubEndpoint forgets a channel at sunsubscribe, and after a close it dials only the same node.",
        remedy="Subscribe anew after a silence.",
    ),
    "jedis-cache": Limit(
        "jedis/(primary|cluster)/cache",
        "kill|majority",
        source="CacheConnection.validateEntry reads only the bytes that have arrived, and so misses a close.",
        remedy="Let the pool test idle connections every second.",
    ),
    "jedis-relayed-cache": Limit(
        "jedis/primary/cache",
        "cut-off",
        source="As in jedis-cache. The primary's last invalidation cannot reach the relaying member.",
        remedy="Let the pool test idle connections every second.",
    ),
    "jedis-backoff": Limit(
        "jedis/cluster/(counter|lock|pop)",
        "kill",
        source="ClusterCommandExecutor.getBackoffSleepMillis allows the rest of 10 s before the last of five attempts.",
        remedy="Set maxAttempts to 10 and maxTotalRetriesDuration to 4 s.",
        finding="recovered late",
    ),
    "redisson-waits": Limit(
        "redisson/(sentinel|cluster)/.*",
        "kill|cut-off|majority",
        source="RedisExecutor waits 3 s for a lost reply and then retries. ClusterServersConfig.scanInterval is 5 s.",
        remedy="Lower timeout, retryDelay and scanInterval.",
        finding="recovered late",
    ),
    "redisson-closes": Limit(
        "redisson/sentinel/.*",
        "failover|sentinel-failover",
        source="MasterSlaveEntry.changeMaster calls nodeDown, which closes connections that still await a reply.",
        remedy="Use the primary port.",
        # Netty prints a closed channel with "!".
        finding=r"RedisResponseTimeoutException: .* L:\S+ ! R:.*|popped element never arrived",
        ends_with_timeouts=False,
    ),
    "redisson-end-of-forwarding": Limit(
        "redisson/(primary|haproxy)/.*",
        "failover|sentinel-failover",
        source="It writes to a pooled connection before it has read the close, and then waits 3 s for a reply.",
        remedy="Set a long group-forwarding-time.",
        finding="RedisResponseTimeoutException: .*",
        ends_with_timeouts=False,
        # The default of group-forwarding-time.
        min_delay_seconds=7.0,
    ),
    "redisson-closed-lock": Limit(
        "redisson/sentinel/lock",
        "failover|sentinel-failover|rolling-restart",
        source="After the close of redisson-closes, RedisExecutor waits 3 s for the reply and up to 2 s to retry.",
        remedy="Use the primary port, or lower timeout and retryDelay.",
        finding="recovered late",
    ),
    "redisson-repeated-lock": Limit(
        "redisson/sentinel/lock",
        "failover|sentinel-failover",
        source="3 s after nodeDown drops a reply, the batch of CommandAsyncService.syncedEval takes the lock again.",
        remedy="Use the primary port.",
        finding="leaked lock",
        ends_with_timeouts=False,
        min_outage_seconds=3.0,
    ),
    "redisson-new-group": Limit(
        "redisson/cluster/lock",
        "add-group",
        source="RedisExecutor.getEntry finds a new group only after a scan, every 5 s. Retries are up to 2 s apart.",
        remedy="Lower scanInterval and retryDelay.",
        finding="recovered late",
    ),
    "redisson-cached-map": Limit(
        "redisson/cluster/cached-map",
        "add-group|remove-group|transfer|series",
        source="Invalidations use a shard channel, as in redisson-shard-channel.",
        remedy="Set shardedSubscriptionMode to OFF.",
        finding="recovered late|did not recover|.*stale cache",
    ),
    "redisson-missed-invalidation": Limit(
        "redisson/.*/cached-map",
        "failover|sentinel-failover",
        source="MasterSlaveEntry.nodeDown closes a subscriber first. LocalCacheListener.onSubscribe keeps the cache.",
        remedy="Set ReconnectionStrategy.CLEAR.",
        finding=".*stale cache",
    ),
    "redisson-on-replica": Limit(
        "redisson/sentinel/cached-map",
        "replica-cut-off",
        source="BaseMasterSlaveServersConfig.readMode is SLAVE, so it fills its cache from the replica.",
        remedy="Set readMode to MASTER.",
        finding=".*stale cache",
        ends_with_timeouts=False,
    ),
    "redisson-shard-channel": Limit(
        "redisson/cluster/ssubscribe",
        "add-group|remove-group|transfer|series",
        source="PublishSubscribeService.reattachPubSub(slot) subscribes again with a null codec.",
        remedy="Use getTopic instead of getShardedTopic.",
        ends_with_timeouts=False,
    ),
    "redisson-redirected-pop": Limit(
        "redisson/cluster/pop",
        "failover|majority",
        source="RedisExecutor.connectionWriteOp follows MOVED in the old primary's entry, which the next scan closes.",
        remedy="Block for a short time, and repeat after an error.",
        finding="did not recover|.*Unable to acquire connection.*|popped element never arrived",
        ends_with_timeouts=False,
    ),
    "redisson-late-pop": Limit(
        "redisson/cluster/pop",
        "failover|rolling-restart",
        source="As in redisson-redirected-pop. RedisExecutor uses up its retries while it waits for a connection.",
        remedy="Lower retryAttempts and retryDelay, and repeat after an error.",
        finding="recovered late",
        # A cluster needs the manual's six retries to find a new group.
        ends_with_timeouts=False,
    ),
    "redisson-next-scan": Limit(
        "redisson/cluster/.*",
        "failover|rolling-restart",
        source="As in redisson-redirected-pop. Commands wait for that scan, every 5 s, and up to 2 s more for a retry.",
        remedy="Lower scanInterval and retryDelay.",
        finding="recovered late",
    ),
    "rueidis-shared-subscription": Limit(
        "rueidis/sentinel/(counter|lock|publish)",
        "failover|sentinel-failover",
        source="slotfn in mux.go sends commands over the subscription's connection, which a hand-over closes.",
        remedy="Use a separate client for subscriptions.",
        finding="EOF",
    ),
    "rueidis-removed-address": Limit(
        "rueidis/cluster/publish",
        "remove-group",
        source="_pick in cluster.go sends a command without a key to any connection, and InitAddress always has one.",
        remedy="Create a new client without the removed addresses.",
        ends_with_timeouts=False,
    ),
    "node-redis-refresh": Limit(
        "node-redis/cluster/.*",
        "kill|rolling-restart|remove-group",
        source="cluster-reconnection-tracker.js reloads the slots only after 5 s of failed connections.",
        remedy="Lower topologyRefreshOnReconnectionAttemptStrategy.",
        finding="recovered late",
    ),
    "node-redis-old-primary": Limit(
        "node-redis/cluster/.*",
        "failover",
        source="#discover in cluster-slots.js destroys the former primary's client, with its commands in flight.",
        remedy="Repeat a command that is safe to run twice.",
        finding="Disconnects client",
        ends_with_timeouts=False,
    ),
    "glide-frozen": Limit(
        "glide/cluster/.*",
        "freeze",
        source="periodic_topology_check in cluster_async/mod.rs reloads the slots at most every 15 to 30 s.",
        remedy="There is no setting. Create a new client after repeated timeouts.",
        ends_with_timeouts=False,
    ),
    "redis-rb-frozen": Limit(
        "redis-rb/cluster/.*",
        "freeze",
        source="Cluster#try_send reloads the slots only after MOVED or a refused connection, and not after a timeout.",
        remedy="After repeated timeouts, create a new client without that node.",
        ends_with_timeouts=False,
    ),
    "redis-py-subscriber": Limit(
        "redis-py/cluster/subscribe",
        "rolling-restart|kill|cut-off|remove-group|series",
        source="ClusterPubSub.execute_command chooses a node once, and keeps its connection pool.",
        remedy="Subscribe anew after an error or a silence.",
    ),
}
