"""The values and requests of compare.py's scenarios for the data types."""

from typing import NamedTuple

# Templates for `operations.fill`. Names have twelve digits, like redis-benchmark's random numbers.
N = "%(n)012d"
SET = f"SADD big member:{N}"
HASH = f"HSET big field:{N} value:{N}"
ZSET = f"ZADD big %(n)d member:{N}"
LIST = f"RPUSH big element:{N}"
STREAM = f"XADD big %(n)d-1 field value:{N}"
GEO = f"GEOADD big 0.%(scattered)06d 50.%(n)06d member:{N}"
SMALL_HASHES = f"HSET key:{N} " + " ".join(f"field:{number} value:{N}" for number in range(5))
VALUES = {
    "sorted set": ZSET,
    "set": SET,
    "hash": HASH,
    "hashes of 5 fields": SMALL_HASHES,
    "list": LIST,
    "stream": STREAM,
}

LOCK_RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"
TOKEN_BUCKET = """local capacity, rate, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
    local state = redis.call('HMGET', KEYS[1], 'tokens', 'time')
    local elapsed = math.max(0, now - (tonumber(state[2]) or now))
    local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + elapsed * rate)
    local allowed = tokens >= 1 and 1 or 0
    redis.call('HSET', KEYS[1], 'tokens', tokens - allowed, 'time', now)
    redis.call('EXPIRE', KEYS[1], 600)
    return allowed"""
CALL_LOOP = "for _ = 1, 1000 do redis.call('INCR', KEYS[1]) end"
JSON_ROUND_TRIP = """return cjson.encode(cjson.decode([[{"id":12345,"name":"Ada Lovelace",
    "email":"ada@example.com","active":true,"score":98.5,"tags":["a","b","c"],"visits":[1,2,3,4,5,6,7,8],
    "address":{"city":"London","zip":"N1 9GU","geo":[51.5074,-0.1278]}}]]))"""


class Request(NamedTuple):
    fill: str
    # `#` stands for a random element's number, and `@` for the script's digest.
    command: str
    # Divides the number of requests, for a slow command.
    divisor: int = 1
    script: str = ""


REQUESTS = {
    "HSET": Request(HASH, "HSET big field:# value:#"),
    "HGET": Request(HASH, "HGET big field:#"),
    "HSET small": Request(f"HSET key:{N} a 1 b 2 c 3 d 4 e 5", "HSET key:# c #"),
    "LPUSH": Request("", "LPUSH big element:#"),
    "LPOP": Request(LIST, "LPOP big"),
    "LRANGE 100": Request(LIST, "LRANGE big 0 99", 10),
    "SADD": Request(SET, "SADD big member:#"),
    "SISMEMBER": Request(SET, "SISMEMBER big member:#"),
    "ZADD": Request(ZSET, "ZADD big # member:#"),
    "ZRANGE 10": Request(ZSET, "ZRANGE big 500000 500009"),
    "ZRANK": Request(ZSET, "ZRANK big member:#"),
    "XADD": Request("", "XADD big * field value:#"),
    "XRANGE 10": Request(STREAM, "XRANGE big # + COUNT 10", 2),
    "PFADD": Request(f"PFADD big element:{N}", "PFADD big element:#"),
    "GEOSEARCH": Request(GEO, "GEOSEARCH big FROMLONLAT 0.5 50.5 BYRADIUS 1 km COUNT 10 ASC", 10),
    "EVAL release": Request(f"SET key:{N} token", "EVALSHA @ 1 key:# token", 4, LOCK_RELEASE),
    "EVAL bucket": Request("", "EVALSHA @ 1 key:# 100 10 #", 5, TOKEN_BUCKET),
    "EVAL loop": Request("", "EVALSHA @ 1 key:#", 250, CALL_LOOP),
    "EVAL cjson": Request("", "EVALSHA @ 0", 5, JSON_ROUND_TRIP),
}
