# frozen_string_literal: true

# Runs the cells of redis-rb. ../README.md describes the arguments and the output.
require "redis"

$stdout.sync = true
PREFIX = ENV.fetch("LOAD_PREFIX")
TIMEOUTS = ENV["LOAD_TIMEOUTS"] == "yes"
LEASE_SECONDS = 600
UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"

def connect(route)
  nodes = ENV.fetch("LOAD_#{route.upcase}").split(",").map do |address|
    host, port = address.split(":")
    { host:, port: Integer(port), ssl: ENV["LOAD_TLS"] == "yes" }
  end
  options = { username: ENV.fetch("LOAD_USER", nil), password: ENV.fetch("LOAD_PASSWORD"), ssl: nodes.first[:ssl] }
  options[:timeout] = 2 if TIMEOUTS
  way = { "sentinel" => { host: "cache", sentinels: nodes }, "cluster" => { cluster: nodes } }.fetch(route, nodes.first)
  Redis.new(options.merge(way))
end

def lock(redis, key)
  raise "a free lock was refused" unless redis.set(key, "me", nx: true, ex: LEASE_SECONDS)

  redis.eval(UNLOCK, [key], ["me"])
end

# A subscriber ignores the client's timeout.
def listen(redis, name)
  channel = "#{PREFIX}news"
  report = proc { |on| on.message { |_, text| print "#{name} ok #{text}\n" } }
  TIMEOUTS ? redis.subscribe_with_timeout(2, channel, &report) : redis.subscribe(channel, &report)
end

# Returns the value to report, or nil.
def step(redis, name, round)
  key = PREFIX + name
  case name.split("/").last
  when "counter", "request" then redis.incr(key)
  when "lock" then lock(redis, "#{key}.#{round}") && round
  when "pop" then redis.blpop(key, timeout: TIMEOUTS ? 1 : 30)&.last
  when "publish" then redis.publish(key, "hello")
  when "subscribe" then listen(redis, name)
  end
end

def run(name, pace)
  _, route, work = name.split("/")
  redis = nil
  1.step do |round|
    value = step(redis ||= connect(route), name, round)
    print "#{name} ok #{value}\n" if value
  rescue StandardError => e
    print "#{name} error #{e.class}: #{e.message.tr("\n", " ")}\n"
  ensure
    redis = redis&.close && nil if work == "request"
    # A consumer must be faster than the runner, which fills its queue.
    sleep pace[:seconds] / (work == "pop" ? 4 : 1)
  end
end

pace = { seconds: 0.2 }
ARGV.each { |name| Thread.new { run(name, pace) } }
$stdin.each_line { |line| pace[:seconds] = Integer(line) / 1000.0 }
