// Runs the cells of the Node.js clients. ../README.md describes the arguments and the output.
//
// A library is a function that connects by one route and returns its kinds of work. Each kind takes a cell, and returns
// the step to repeat, or nothing if callbacks report to the cell.
'use strict';

const { AsyncLocalStorage } = require('node:async_hooks');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');

const PREFIX = process.env.LOAD_PREFIX;
const LOGIN = { username: process.env.LOAD_USER, password: process.env.LOAD_PASSWORD };
const TLS = process.env.LOAD_TLS === 'yes';
const TIMEOUTS = process.env.LOAD_TIMEOUTS === 'yes';
const TIMEOUT_MS = 2000;
const BLOCK_SECONDS = TIMEOUTS ? 1 : 30;
const LEASE_MS = 600_000;
const UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

const currentCell = new AsyncLocalStorage();
let paceMs = 200;

// The libraries require a listener. These events announce reconnections, and fail no command.
function logged(emitter) {
  const { name } = currentCell.getStore();
  return emitter.on('error', (error) => console.error(Date.now(), name, String(error)));
}

function lockStep(cell, acquire, release) {
  return async (round) => {
    const key = `${cell.key}.${round}`;
    if (!(await acquire(key))) throw new Error('a free lock was refused');
    await release(key);
    return round;
  };
}

function connectIoredis(route, nodes, extra = {}) {
  const { Redis, Cluster } = require('ioredis');
  const options = { ...LOGIN, ...(TLS && { tls: {} }), ...extra };
  if (TIMEOUTS) Object.assign(options, { connectTimeout: TIMEOUT_MS, socketTimeout: TIMEOUT_MS });
  if (route === 'cluster') {
    const refresh = TIMEOUTS && { slotsRefreshInterval: TIMEOUT_MS };
    return logged(new Cluster(nodes, { redisOptions: options, ...refresh, ...extra }));
  }
  if (route !== 'sentinel') return logged(new Redis({ ...nodes[0], ...options }));
  if (TLS) Object.assign(options, { enableTLSForSentinelMode: true, sentinelTLS: {} });
  if (TIMEOUTS) Object.assign(options, { failoverDetector: true, sentinelCommandTimeout: 1000 });
  return logged(new Redis({ name: 'cache', sentinels: nodes, ...options }));
}

async function ioredis(route, nodes) {
  const connect = (extra) => connectIoredis(route, nodes, extra);
  const redis = connect();
  return {
    counter: (cell) => () => redis.incr(cell.key),
    lock: (cell) =>
      lockStep(cell, (key) => redis.set(key, 'me', 'PX', LEASE_MS, 'NX'), (key) => redis.eval(UNLOCK, 1, key, 'me')),
    publish: (cell) => () => redis.publish(cell.key, 'hello'),
    pop(cell) {
      const own = connect();
      return async () => (await own.blpop(cell.key, BLOCK_SECONDS))?.[1];
    },
    async subscribe(cell) {
      await connect().on('message', (_, message) => cell.report(message)).subscribe(`${PREFIX}news`);
    },
    async ssubscribe(cell) {
      const own = connect({ shardedSubscribers: true });
      await own.on('smessage', (_, message) => cell.report(message)).ssubscribe(`${PREFIX}shard-news`);
    },
  };
}

async function bullmq(route, nodes) {
  const { Queue, Worker } = require('bullmq');
  return {
    'add-job'() {
      const queue = logged(new Queue(route, { connection: connectIoredis(route, nodes), prefix: PREFIX }));
      return (round) => queue.add('note', round, { jobId: `job${round}` }).then(() => round);
    },
    worker(cell) {
      const connection = connectIoredis(route, nodes, { maxRetriesPerRequest: null });
      const options = { connection, prefix: PREFIX, ...(TIMEOUTS && { drainDelay: BLOCK_SECONDS }) };
      logged(new Worker(route, async (job) => cell.report(job.data), options));
    },
  };
}

async function connectNodeRedis(route, nodes, extra = {}) {
  const { createClient, createCluster, createSentinel } = require('redis');
  const transport = { socket: { tls: TLS } };
  if (TIMEOUTS) {
    Object.assign(transport.socket, { connectTimeout: TIMEOUT_MS, socketTimeout: TIMEOUT_MS, reconnectStrategy: 200 });
    transport.pingInterval = 1000;
  }
  const options = { ...LOGIN, ...transport };
  let client;
  if (route === 'sentinel') {
    const connections = { nodeClientOptions: options, sentinelClientOptions: transport };
    client = createSentinel({ name: 'cache', sentinelRootNodes: nodes, ...connections, ...extra });
  } else if (route === 'cluster') {
    const refresh = TIMEOUTS && { topologyRefreshOnReconnectionAttemptStrategy: 500 };
    client = createCluster({ rootNodes: nodes.map((socket) => ({ socket })), defaults: options, ...refresh, ...extra });
  } else {
    client = createClient({ ...options, socket: { ...nodes[0], ...options.socket }, ...extra });
  }
  await logged(client).connect();
  return client;
}

async function nodeRedis(route, nodes) {
  const connect = (extra) => connectNodeRedis(route, nodes, extra);
  const redis = await connect();
  return {
    counter: (cell) => () => redis.incr(cell.key),
    lock: (cell) =>
      lockStep(
        cell,
        (key) => redis.set(key, 'me', { condition: 'NX', expiration: { type: 'PX', value: LEASE_MS } }),
        (key) => redis.eval(UNLOCK, { keys: [key], arguments: ['me'] }),
      ),
    publish: (cell) => () => redis.publish(cell.key, 'hello'),
    async pop(cell) {
      const own = await connect();
      return async () => (await own.blPop(cell.key, BLOCK_SECONDS))?.element;
    },
    async subscribe(cell) {
      const subscriber = route === 'sentinel' || route === 'cluster' ? redis : await connect();
      await subscriber.subscribe(`${PREFIX}news`, cell.report);
    },
    async ssubscribe(cell) {
      await redis.sSubscribe(`${PREFIX}shard-news`, cell.report);
    },
    async cache() {
      const own = await connect({ RESP: 3, clientSideCache: {} });
      return () => own.get(`${PREFIX}version`);
    },
  };
}

async function glide(route, nodes) {
  const { GlideClient, GlideClusterClient, GlideClusterClientConfiguration, Script } = require('@valkey/valkey-glide');
  const { Exact, Sharded } = GlideClusterClientConfiguration.PubSubChannelModes;
  const options = { credentials: LOGIN, useTLS: TLS };
  if (TIMEOUTS) Object.assign(options, { requestTimeout: TIMEOUT_MS, periodicChecks: { duration_in_sec: 2 } });
  const connect = (extra) =>
    route === 'cluster'
      ? GlideClusterClient.createClient({ addresses: nodes, ...options, ...extra })
      : GlideClient.createClient({ addresses: [nodes[0]], ...options, ...extra });
  const listen = (mode, channel) => async (cell) => {
    const channelsAndPatterns = { [mode]: new Set([PREFIX + channel]) };
    await connect({ pubsubSubscriptions: { channelsAndPatterns, callback: ({ message }) => cell.report(message) } });
  };
  const redis = await connect();
  const unlock = new Script(UNLOCK);
  const expiry = { type: 'PX', count: LEASE_MS };
  return {
    counter: (cell) => () => redis.incr(cell.key),
    lock: (cell) =>
      lockStep(
        cell,
        (key) => redis.set(key, 'me', { conditionalSet: 'onlyIfDoesNotExist', expiry }),
        (key) => redis.invokeScript(unlock, { keys: [key], args: ['me'] }),
      ),
    publish: (cell) => () => redis.publish('hello', cell.key),
    async pop(cell) {
      const own = await connect();
      return async () => (await own.blpop([cell.key], BLOCK_SECONDS))?.[1];
    },
    subscribe: listen(Exact, 'news'),
    ssubscribe: listen(Sharded, 'shard-news'),
  };
}

const LIBRARIES = { ioredis, bullmq, 'node-redis': nodeRedis, glide };
const connected = new Map();

function connectOnce(client, route) {
  const name = `${client}/${route}`;
  if (!connected.has(name)) {
    const addresses = process.env[`LOAD_${route.toUpperCase()}`].split(',').map((address) => address.split(':'));
    const nodes = addresses.map(([host, port]) => ({ host, port: Number(port) }));
    connected.set(name, LIBRARIES[client](route, nodes));
    connected.get(name).catch(() => connected.delete(name));
  }
  return connected.get(name);
}

async function run(cell) {
  const [client, route, work] = cell.name.split('/');
  let step;
  for (let round = 1; ; round++) {
    try {
      step ??= await (await connectOnce(client, route))[work](cell);
      if (!step) return;
      cell.report(await step(round));
    } catch (error) {
      cell.fail(error?.message || error?.constructor.name);
    }
    // A consumer must be faster than the runner, which fills its queue.
    await sleep(work === 'pop' ? paceMs / 4 : paceMs);
  }
}

// This would end an application, but here the other cells must continue.
process.on('uncaughtException', (error, origin) => {
  console.error(error);
  const cell = currentCell.getStore();
  if (!cell) process.exit(1);
  cell.fail(`${origin}: ${error}`);
});
readline
  .createInterface({ input: process.stdin })
  .on('line', (line) => (paceMs = Number(line)))
  .on('close', () => process.exit());
for (const name of process.argv.slice(2)) {
  const cell = {
    name,
    key: PREFIX + name,
    report(value) {
      if (value !== undefined && value !== null) console.log(`${name} ok ${value}`);
    },
    fail: (text) => console.log(`${name} error ${text}`.replaceAll('\n', ' ')),
  };
  currentCell.run(cell, run, cell);
}
