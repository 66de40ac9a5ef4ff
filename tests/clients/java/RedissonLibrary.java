package load;

import static load.Load.*;

import io.netty.channel.Channel;
import io.netty.handler.ssl.SslHandler;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RTopic;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.LocalCachedMapOptions;
import org.redisson.client.DefaultNettyHook;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.BaseConfig;
import org.redisson.config.Config;
import org.redisson.config.ConstantDelay;
import org.redisson.config.ShardedSubscriptionMode;

final class RedissonLibrary implements Library {
    /** The time that an invalidation may take. */
    private static final int STALE_MILLIS = 1000;

    private final RedissonClient redis;

    RedissonLibrary(String route, List<String> addresses) {
        String scheme = TLS ? "rediss://" : "redis://";
        String[] urls = addresses.stream().map(scheme::concat).toArray(String[]::new);
        Config config = new Config().setUsername(USER).setPassword(PASSWORD).setCodec(StringCodec.INSTANCE);
        config.setNettyThreads(4);
        BaseConfig<?> servers = switch (route) {
            case "sentinel" -> config.useSentinelServers().setMasterName("cache").addSentinelAddress(urls);
            case "cluster" -> config.useClusterServers().addNodeAddress(urls);
            default -> config.useSingleServer().setAddress(urls[0]);
        };
        if (TIMEOUTS) {
            servers.setTimeout(1000);
            servers.setConnectTimeout(1000);
            servers.setRetryDelay(new ConstantDelay(Duration.ofSeconds(1)));
            // Retries delay leaving a frozen Sentinel, but in a cluster they must last until a new group is found.
            servers.setRetryAttempts(route.equals("cluster") ? 6 : 1);
            servers.setPingConnectionInterval(2000);
            if (TLS) {
                config.setNettyHook(new DefaultNettyHook() {
                    @Override
                    public void afterChannelInitialization(Channel channel) {
                        channel.pipeline().get(SslHandler.class).setHandshakeTimeoutMillis(3000);
                    }
                });
            }
            if (route.equals("cluster")) {
                config.useClusterServers().setScanInterval(1000).setShardedSubscriptionMode(ShardedSubscriptionMode.OFF);
            }
        }
        redis = Redisson.create(config);
    }

    @Override
    public Step prepare(Cell cell) {
        return switch (cell.work()) {
            case "counter" -> round -> redis.getAtomicLong(cell.key()).incrementAndGet();
            case "lock" -> round -> {
                var lock = redis.getLock(cell.key() + "." + round);
                lock.lock();
                lock.unlock();
                return round;
            };
            case "pop" -> round -> redis.getBlockingQueue(cell.key()).poll(BLOCK_SECONDS, TimeUnit.SECONDS);
            case "publish" -> round -> redis.getTopic(cell.key()).publish("hello");
            case "subscribe" -> listen(cell, redis.getTopic(PREFIX + "news"));
            case "ssubscribe" -> listen(cell, redis.getShardedTopic(PREFIX + "shard-news"));
            case "cached-map" -> readAfterWrite(LocalCachedMapOptions.name(cell.key()));
            default -> throw new IllegalArgumentException(cell.name());
        };
    }

    private static Step listen(Cell cell, RTopic topic) {
        topic.addListener(String.class, (channel, message) -> cell.report(message));
        return null;
    }

    private Step readAfterWrite(LocalCachedMapOptions<String, String> options) {
        if (TIMEOUTS) {
            options.reconnectionStrategy(LocalCachedMapOptions.ReconnectionStrategy.CLEAR);
        }
        var writer = redis.getLocalCachedMap(options);
        var reader = redis.getLocalCachedMap(options);
        return round -> {
            String value = Long.toString(round);
            writer.fastPut("field", value);
            for (int waited = 0; waited < STALE_MILLIS; waited += 100) {
                Thread.sleep(100);
                if (value.equals(reader.get("field"))) {
                    return round;
                }
            }
            throw new IllegalStateException("stale cache");
        };
    }
}
