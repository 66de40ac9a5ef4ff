package load;

import static load.Load.*;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.boot.data.redis.autoconfigure.DataRedisAutoConfiguration;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;

/** Lettuce, as Spring Boot configures it from an application's properties. */
final class SpringLibrary implements Library {
    private final StringRedisTemplate redis;

    SpringLibrary(String route, List<String> addresses) {
        var context = new AnnotationConfigApplicationContext();
        var properties = new MapPropertySource("load", properties(route, addresses));
        context.getEnvironment().getPropertySources().addFirst(properties);
        context.register(DataRedisAutoConfiguration.class);
        context.refresh();
        redis = context.getBean(StringRedisTemplate.class);
    }

    private static Map<String, Object> properties(String route, List<String> addresses) {
        Map<String, Object> properties = new HashMap<>();
        properties.put("spring.data.redis.username", USER);
        properties.put("spring.data.redis.password", PASSWORD);
        properties.put("spring.data.redis.ssl.enabled", TLS);
        switch (route) {
            case "sentinel" -> {
                properties.put("spring.data.redis.sentinel.master", "cache");
                properties.put("spring.data.redis.sentinel.nodes", String.join(",", addresses));
            }
            case "cluster" -> properties.put("spring.data.redis.cluster.nodes", String.join(",", addresses));
            default -> {
                properties.put("spring.data.redis.host", addresses.get(0).split(":")[0]);
                properties.put("spring.data.redis.port", addresses.get(0).split(":")[1]);
            }
        }
        if (TIMEOUTS) {
            properties.put("spring.data.redis.timeout", TIMEOUT);
            properties.put("spring.data.redis.connect-timeout", TIMEOUT);
            properties.put("spring.data.redis.lettuce.cluster.refresh.period", TIMEOUT);
        }
        return properties;
    }

    @Override
    public Step prepare(Cell cell) {
        return switch (cell.work()) {
            case "counter" -> round -> redis.opsForValue().increment(cell.key());
            case "lock" -> round -> {
                String key = cell.key() + "." + round;
                check(redis.opsForValue().setIfAbsent(key, "me", LEASE), "a free lock was refused");
                redis.execute(RedisScript.of(UNLOCK, Long.class), List.of(key), "me");
                return round;
            };
            case "pop" -> round -> redis.opsForList().leftPop(cell.key(), Duration.ofSeconds(BLOCK_SECONDS));
            case "publish" -> round -> redis.convertAndSend(cell.key(), "hello");
            case "subscribe" -> round -> {
                var messages = new LinkedBlockingQueue<>();
                var listeners = new RedisMessageListenerContainer();
                listeners.setConnectionFactory(redis.getRequiredConnectionFactory());
                listeners.addMessageListener((message, pattern) -> messages.add(message),
                        new ChannelTopic(PREFIX + "news"));
                listeners.afterPropertiesSet();
                try {
                    listeners.start();
                    return relay(messages, cell);
                } finally {
                    listeners.stop();
                }
            };
            default -> throw new IllegalArgumentException(cell.name());
        };
    }
}
