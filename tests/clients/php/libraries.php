<?php

// Connects phpredis and Predis by each route, and repeats a cell's work.

declare(strict_types=1);

const LEASE_SECONDS = 600;
const UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

function isOn(string $switch): bool
{
    return getenv("LOAD_$switch") === 'yes';
}

/** @param string[] $nodes */
function connectPhpredis(string $route, array $nodes): Redis|RedisCluster
{
    $login = array_values(array_filter([getenv('LOAD_USER'), getenv('LOAD_PASSWORD')]));
    $timeout = isOn('TIMEOUTS') ? 2 : 0;
    if ($route === 'cluster') {
        $tls = isOn('TLS') ? [['verify_peer' => true]] : [];
        return new RedisCluster(null, $nodes, $timeout, $timeout, false, $login, ...$tls);
    }
    [$host, $port] = explode(':', $nodes[0]);
    $redis = new Redis();
    $redis->connect((isOn('TLS') ? 'tls://' : '') . $host, (int) $port, $timeout, null, 0, $timeout);
    $redis->auth($login);
    return $redis;
}

/** @param string[] $nodes */
function connectPredis(string $route, array $nodes): Predis\Client
{
    $transport = ['scheme' => isOn('TLS') ? 'tls' : 'tcp'];
    $transport += isOn('TIMEOUTS') ? ['timeout' => 2, 'read_write_timeout' => 2] : [];
    $login = array_filter(['username' => getenv('LOAD_USER'), 'password' => getenv('LOAD_PASSWORD')]);
    $servers = array_map(fn (string $node): array => $transport + parse_url("//$node"), $nodes);
    $options = ['parameters' => $transport + $login];
    return match ($route) {
        'sentinel' => new Predis\Client($servers, $options + ['replication' => 'sentinel', 'service' => 'cache']),
        'cluster' => new Predis\Client($servers, $options + ['cluster' => 'redis']),
        default => new Predis\Client($servers[0], $options),
    };
}

/** phpredis returns false for many errors. */
function succeeded(mixed $reply): mixed
{
    return $reply === false || $reply === null ? throw new RuntimeException('the command has failed') : $reply;
}

function lock(Redis|RedisCluster|Predis\Client $redis, string $key): void
{
    if ($redis instanceof Predis\Client) {
        succeeded($redis->set($key, 'me', 'EX', LEASE_SECONDS, 'NX'));
        $redis->eval(UNLOCK, 1, $key, 'me');
    } else {
        succeeded($redis->set($key, 'me', ['nx', 'ex' => LEASE_SECONDS]));
        succeeded($redis->eval(UNLOCK, [$key, 'me'], 1));
    }
}

function runCell(string $name, string $paceFile): never
{
    [$client, $route, $work] = explode('/', $name);
    $key = getenv('LOAD_PREFIX') . $name;
    $nodes = explode(',', getenv('LOAD_' . strtoupper($route)));
    for ($round = 1;; $round++) {
        try {
            $redis ??= $client === 'predis' ? connectPredis($route, $nodes) : connectPhpredis($route, $nodes);
            $value = match ($work) {
                'counter', 'request' => succeeded($redis->incr($key)),
                'lock' => lock($redis, "$key.$round") ?? $round,
                'pop' => $redis->blpop([$key], isOn('TIMEOUTS') ? 1 : 30)[1] ?? null,
            };
            if ($value !== null) {
                echo "$name ok $value\n";
            }
        } catch (Throwable $error) {
            echo strtr("$name error {$error->getMessage()}", "\n", ' ') . "\n";
            // phpredis does not connect again after a failure.
            $redis = null;
        }
        if ($work === 'request') {
            $redis = null;
        }
        // A consumer must be faster than the runner, which fills its queue.
        usleep((int) file_get_contents($paceFile) * ($work === 'pop' ? 250 : 1000));
    }
}
