package load;

import static load.Load.*;

import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import redis.clients.jedis.*;
import redis.clients.jedis.csc.CacheConfig;
import redis.clients.jedis.params.SetParams;

final class JedisLibrary implements Library {
    private final String route;
    private final List<HostAndPort> nodes;
    private final UnifiedJedis redis;

    JedisLibrary(String route, List<String> addresses) {
        this.route = route;
        nodes = addresses.stream().map(HostAndPort::from).toList();
        redis = connect(null);
    }

    private static DefaultJedisClientConfig.Builder transport() {
        return DefaultJedisClientConfig.builder().sslOptions(TLS ? SslOptions.builder().build() : null);
    }

    private UnifiedJedis connect(CacheConfig cache) {
        var config = transport().user(USER).password(PASSWORD);
        if (cache != null) {
            config.resp3();
        }
        var pool = new ConnectionPoolConfig();
        if (TIMEOUTS) {
            pool.setTestOnBorrow(cache == null);
            pool.setTimeBetweenEvictionRuns(Duration.ofSeconds(1));
            config.blockingSocketTimeoutMillis((int) TIMEOUT.toMillis());
        }
        var builder = switch (route) {
            case "sentinel" -> RedisSentinelClient.builder().masterName("cache").sentinels(new LinkedHashSet<>(nodes))
                    .sentinelClientConfig(transport().build());
            case "cluster" -> {
                var cluster = RedisClusterClient.builder().nodes(new LinkedHashSet<>(nodes));
                if (TIMEOUTS) {
                    cluster.topologyRefreshPeriod(TIMEOUT);
                    // Jedis sleeps after every second failure. With one attempt left, it may use all remaining time.
                    cluster.maxAttempts(10).maxTotalRetriesDuration(Duration.ofSeconds(4));
                }
                yield cluster;
            }
            default -> RedisClient.builder().hostAndPort(nodes.get(0));
        };
        builder.clientConfig(config.build());
        builder.poolConfig(pool);
        builder.cacheConfig(cache);
        return builder.build();
    }

    @Override
    public Step prepare(Cell cell) {
        return switch (cell.work()) {
            case "counter" -> round -> redis.incr(cell.key());
            case "lock" -> round -> {
                String key = cell.key() + "." + round;
                String reply = redis.set(key, "me", new SetParams().nx().px(LEASE.toMillis()));
                check(reply != null, "a free lock was refused");
                redis.eval(UNLOCK, 1, key, "me");
                return round;
            };
            case "pop" -> round -> {
                List<String> reply = redis.blpop(BLOCK_SECONDS, cell.key());
                return reply == null ? null : reply.get(1);
            };
            case "publish" -> round -> redis.publish(cell.key(), "hello");
            case "subscribe" -> round -> {
                redis.subscribe(new JedisPubSub() {
                    @Override
                    public void onMessage(String channel, String message) {
                        cell.report(message);
                    }
                }, PREFIX + "news");
                return null;
            };
            case "ssubscribe" -> round -> {
                ((RedisClusterClient) redis).ssubscribe(new JedisShardedPubSub() {
                    @Override
                    public void onSMessage(String channel, String message) {
                        cell.report(message);
                    }
                }, PREFIX + "shard-news");
                return null;
            };
            case "cache" -> {
                var caching = connect(CacheConfig.builder().build());
                yield round -> caching.get(PREFIX + "version");
            }
            default -> throw new IllegalArgumentException(cell.name());
        };
    }
}
