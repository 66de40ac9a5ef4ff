package load;

import static load.Load.*;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.SetArgs;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Supplier;

final class LettuceLibrary implements Library {
    private final Supplier<RedisClusterCommands<String, String>> connections;
    private final Supplier<StatefulRedisPubSubConnection<String, String>> subscribers;
    private final RedisClusterCommands<String, String> redis;

    LettuceLibrary(String route, List<String> addresses) {
        if (route.equals("cluster")) {
            var client = RedisClusterClient.create(addresses.stream().map(address -> uri("", address)).toList());
            if (TIMEOUTS) {
                var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(TIMEOUT).build();
                client.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh).build());
            }
            connections = () -> client.connect().sync();
            subscribers = () -> {
                var connection = client.connectPubSub();
                connection.setNodeMessagePropagation(true);
                return connection;
            };
        } else {
            var client = RedisClient.create(route.equals("sentinel")
                    ? uri("-sentinel", String.join(",", addresses) + "#cache")
                    : uri("", addresses.get(0)));
            connections = () -> client.connect().sync();
            subscribers = client::connectPubSub;
        }
        redis = connections.get();
    }

    private static RedisURI uri(String schemeSuffix, String rest) {
        String login = (USER == null ? "" : USER) + ":" + PASSWORD;
        RedisURI uri = RedisURI.create((TLS ? "rediss" : "redis") + schemeSuffix + "://" + login + "@" + rest);
        if (TIMEOUTS) {
            uri.setTimeout(TIMEOUT);
        }
        return uri;
    }

    @Override
    public Step prepare(Cell cell) {
        return switch (cell.work()) {
            case "counter" -> round -> redis.incr(cell.key());
            case "lock" -> round -> {
                String key = cell.key() + "." + round;
                check(redis.set(key, "me", SetArgs.Builder.nx().px(LEASE)) != null, "a free lock was refused");
                redis.eval(UNLOCK, ScriptOutputType.INTEGER, new String[] {key}, "me");
                return round;
            };
            case "pop" -> {
                var own = connections.get();
                yield round -> {
                    var element = own.blpop(BLOCK_SECONDS, cell.key());
                    return element == null ? null : element.getValue();
                };
            }
            case "publish" -> round -> redis.publish(cell.key(), "hello");
            case "subscribe", "ssubscribe" -> round -> listen(cell);
            default -> throw new IllegalArgumentException(cell.name());
        };
    }

    private Object listen(Cell cell) throws InterruptedException {
        var messages = new LinkedBlockingQueue<>();
        try (var connection = subscribers.get()) {
            connection.addListener(new RedisPubSubAdapter<>() {
                @Override
                public void message(String channel, String message) {
                    messages.add(message);
                }

                @Override
                public void smessage(String channel, String message) {
                    messages.add(message);
                }
            });
            if (cell.work().equals("subscribe")) {
                connection.sync().subscribe(PREFIX + "news");
            } else {
                connection.sync().ssubscribe(PREFIX + "shard-news");
            }
            return relay(messages, cell);
        }
    }
}
