package load;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/** Runs the cells of the Java clients. ../README.md describes the arguments and the output. */
public final class Load {
    static final String USER = System.getenv("LOAD_USER");
    static final String PASSWORD = System.getenv("LOAD_PASSWORD");
    static final String PREFIX = System.getenv("LOAD_PREFIX");
    static final boolean TLS = "yes".equals(System.getenv("LOAD_TLS"));
    static final boolean TIMEOUTS = "yes".equals(System.getenv("LOAD_TIMEOUTS"));
    static final Duration TIMEOUT = Duration.ofSeconds(2);
    static final int BLOCK_SECONDS = TIMEOUTS ? 1 : 30;
    static final Duration LEASE = Duration.ofMinutes(10);
    static final String UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

    private static final Map<String, Library> LIBRARIES = new ConcurrentHashMap<>();
    private static volatile int paceMillis = 200;

    /** One round of a cell's work. It returns the value to report, or null. */
    interface Step {
        Object run(long round) throws InterruptedException;
    }

    /** A client library that is connected by one route. */
    interface Library {
        /** Returns the step to repeat, or null if callbacks report to the cell. */
        Step prepare(Cell cell);
    }

    record Cell(String name, String client, String route, String work) {
        String key() {
            return PREFIX + name;
        }

        void report(Object value) {
            if (value != null) {
                System.out.println(name + " ok " + value);
            }
        }

        void fail(Throwable error) {
            if (error.getCause() != null) {
                fail(error.getCause());
            } else {
                String text = error.getClass().getSimpleName() + ": " + error.getMessage();
                System.out.println(name + " error " + text.replace('\n', ' '));
            }
        }
    }

    private Load() {}

    public static void main(String[] names) {
        for (String name : names) {
            String[] parts = name.split("/");
            new Thread(() -> run(new Cell(name, parts[0], parts[1], parts[2])), name).start();
        }
        Scanner input = new Scanner(System.in);
        while (input.hasNextInt()) {
            paceMillis = input.nextInt();
        }
        System.exit(0);
    }

    static void check(boolean condition, String failure) {
        if (!condition) {
            throw new IllegalStateException(failure);
        }
    }

    /** Reports a subscription's messages. With timeouts it returns after a silence, for a new subscription. */
    static Object relay(BlockingQueue<Object> messages, Cell cell) throws InterruptedException {
        while (true) {
            Object message = TIMEOUTS ? messages.poll(TIMEOUT.toSeconds(), TimeUnit.SECONDS) : messages.take();
            if (message == null) {
                return null;
            }
            cell.report(message);
        }
    }

    private static void run(Cell cell) {
        Step step = null;
        for (long round = 0; ; round++) {
            try {
                // A consumer must be faster than the runner, which fills its queue.
                Thread.sleep(cell.work().equals("pop") ? paceMillis / 4 : paceMillis);
                if (step == null) {
                    step = LIBRARIES.computeIfAbsent(cell.client() + cell.route(), key -> connect(cell)).prepare(cell);
                }
                if (step == null) {
                    return;
                }
                cell.report(step.run(round));
            } catch (RuntimeException | InterruptedException error) {
                cell.fail(error);
            }
        }
    }

    private static Library connect(Cell cell) {
        List<String> addresses = List.of(System.getenv("LOAD_" + cell.route().toUpperCase()).split(","));
        return switch (cell.client()) {
            case "spring" -> new SpringLibrary(cell.route(), addresses);
            case "lettuce" -> new LettuceLibrary(cell.route(), addresses);
            case "jedis" -> new JedisLibrary(cell.route(), addresses);
            case "redisson" -> new RedissonLibrary(cell.route(), addresses);
            default -> throw new IllegalArgumentException(cell.name());
        };
    }
}
