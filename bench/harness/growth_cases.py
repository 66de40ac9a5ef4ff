"""The cases of growth.py.

A case is a list of commands, separated by `;`, that leaves its subject about as large as it was.

| mark | stands for |
|---|---|
| `%`, `%+1` | the size n, and n + 1 |
| `[[text]]` | n copies of the text, in which `@` counts from 1. The cost of such a case is divided by n. |
| `@` | elsewhere, a number up to n that differs between repetitions |
| `#` | a number above n that grows with each repetition |
| `K` | a hash tag of the client's own shard. `{a}` is on another shard. |
"""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Subject:
    """Something of which a node has n, and then 100 n."""

    name: str
    size: int
    fill: str
    # The cases, separated by ` | ` or a new line.
    text: str
    # Whether the cases also run in blocks and scripts.
    nests: bool = True
    # Sent by one other client, or by n if it has no `[[`. These clients stay connected.
    others: str = ""
    # How often each of them sends it, so that a served client blocks again.
    turns: int = 1

    @property
    def cases(self) -> list[str]:
        return re.split(r" \| |\n\s*", self.text.strip())


# The write commands without a case, because they create, send or remove a whole value, slot or database.
WHOLE_VALUE_WRITES = "bf.loadchunk cluster|flushslot flushall flushdb migrate pfdebug restore restore-asking trimslots"

# The costs that README.md explains, as a pattern for "subject: case (way)".
KNOWN_GROWTH = r"JSON members: json.mset"

ANY_KEY = """
    expire K 9999;persist K | rename K K2;renamenx K2 K | rename K {a};rename {a} K | set K v nx | memory usage K
    move K 1;select 1;move K 0;select 0"""
GROUP = "xgroup create K g 0 mkstream"
ENTRIES = "[[xadd K @ f v;]]"
DELIVERY = "xadd K # f v;xreadgroup group g c1 count 1 streams K >"
INCREMENT = "eval return(redis.call('incr',KEYS[1])) 1"
BYSTANDER = "set K v | lpush K2 v;lpop K2 | mset a 1 b 2 c 3 | publish other m"

VALUES = [
    Subject(
        "keys",
        1000,
        "[[set k@ 1 ex 9999;]]",
        """set k@ 1;setnx k@ 1;setex k@ 9999 1;psetex k@ 9999999 1;getset k@ 1 | getdel k@;msetnx k@ 1
        incr k@;decr k@;incrby k@ 1;decrby k@ 1;incrbyfloat k@ 1 | increx k@ | delex k@;msetex 1 k@ 1 ex 9999
        delifeq k@ x | copy k@ K;del K;unlink K | randomkey | scan 0 | dbsize | swapdb 0 1;swapdb 0 1
        pexpire k@ 9999999;expireat k@ 9999999999;pexpireat k@ 9999999999000""",
    ),
    Subject(
        "bytes",
        2000,
        "setrange K % x",
        """append K x | setrange K @ x | setbit K @ 1 | bitfield K incrby u8 @ 1 | getrange K @ @ | setnx K v
        getex K ex 9999 | delex K ifeq x | rename K K2;setbit K2 @ 1;rename K2 K"""
        + ANY_KEY,
    ),
    Subject("kilobytes", 50, "setrange K %000 x", "append K x | setbit K @ 1 | setnx K v;setbit K @ 1" + ANY_KEY),
    Subject(
        "fields",
        1000,
        "[[hset K f@ 1;]]",
        """hset K f@ 1;hmset K f@ 1 | hdel K f@;hsetnx K f@ 1 | hincrby K f@ 1;hincrbyfloat K f@ 1 | hrandfield K 2
        hgetdel K fields 1 f@;hsetex K fields 1 f@ 1 | hexpire K 9999 fields 1 f@;hpersist K fields 1 f@ | hscan K 0"""
        + ANY_KEY,
    ),
    Subject(
        "expiring fields",
        1000,
        "[[hsetex K ex 9999 fields 1 f@ 1;]]",
        """hpexpire K 9999999 fields 1 f@;hgetex K ex 9999 fields 1 f@ | hsetex K px 1 fields 1 f# 1;hlen K
        hexpireat K 9999999999 fields 1 f@;hpexpireat K 9999999999000 fields 1 f@ | hrandfield K 2"""
        + ANY_KEY,
    ),
    Subject(
        "members",
        1000,
        "[[sadd K m@;]]sadd Kfew m1 x",
        """srem K m@;sadd K m@ | smove K {a} m@;smove {a} K m@ | spop K;sadd K m# | spop K 2;sadd K m# n#
        srandmember K 2 | sscan K 0 | sinterstore K3 K Kfew | sdiffstore K3 Kfew K | sintercard 2 K K limit 1
        sdiff K K | sdiffcard 2 K Kfew limit 1 | sunioncard 2 K Kfew limit 1"""
        + ANY_KEY,
    ),
    Subject(
        "expiring members",
        1000,
        "[[saddex K ex 9999 members 1 m@;]]",
        """spersist K members 1 m@;sexpire K 9999 members 1 m@;spexpire K 9999999 members 1 m@ | srandmember K 2
        sexpireat K 9999999999 members 1 m@;spexpireat K 9999999999000 members 1 m@
        spop K;saddex K ex 9999 members 1 m# | saddex K px 1 members 1 m#;scard K""",
    ),
    Subject(
        "scores",
        1000,
        "[[zadd K @ m@;]]zadd Kfew 1 m1 2 x",
        """zrem K m@;zadd K @ m@ | zincrby K 1 m@ | zrank K m@;zcount K 1 @ | zrandmember K 2 | zscan K 0
        zadd K 0 a # b;zpopmin K;zpopmax K | zadd K 0 a # b;bzpopmin K 0;bzpopmax K 0
        zadd K 0 a # b;zmpop 1 K min;bzmpop 0 1 K max | zadd K 0 a;zremrangebyrank K 0 0
        zadd K 0 a;zremrangebyscore K 0 0 | zadd K 0 a;zremrangebylex K [a [a | zrangestore K3 K @ @
        zrange K 0 inf byscore limit @ 1 | zinterstore K3 2 K Kfew | zdiffstore K3 2 Kfew K | zdiff 2 K K
        zintercard 2 K K limit 1 | sort K by nosort limit 0 1"""
        + ANY_KEY,
    ),
    Subject(
        "places",
        1000,
        "[[geoadd K 1.@ 2.@ m@;]]geoadd K 50 50 x",
        """geoadd K 1.# 2.# m@ | georadius K 50 50 1 km;georadiusbymember K x 1 km
        geosearchstore K2 K frommember x byradius 1 km | geosearch K frommember m1 byradius 900 km count 1 any""",
    ),
    Subject(
        "elements",
        2000,
        "[[rpush K element@;]]",
        """lpush K x;rpop K | rpush K x;lpop K | lpushx K x;blpop K 0;rpushx K x;brpop K 0 | lset K @ x | lindex K @
        lpush K x y;lmpop 1 K left;blmpop 0 1 K left | lpush K x;ltrim K 1 -1 | rpoplpush K K;brpoplpush K K 0
        lpush K x;linsert K after x x;lpos K x;lrem K 2 x | lmove K {a} left left;blmove {a} K left left 0
        lmovem K K2 left left;blmovem K2 K left left 0 | sort K by nosort limit 0 1"""
        + ANY_KEY,
    ),
    Subject("counted items", 200, "[[pfadd K @;]]", "pfadd K @ | pfcount K | pfmerge K2 K"),
    Subject(
        "filter items",
        100,
        "bf.reserve K 0.01 %000;bf.madd K [[@ ]]",
        "bf.add K #;bf.madd K a#;bf.insert K items b#" + ANY_KEY,
    ),
    Subject(
        "JSON members",
        1000,
        """json.set K $ {[["m@":1,]]"s":"","t":true,"o":{}}""",
        """json.set K $.m@ 1 | json.del K $.m@;json.forget K $.m@;json.set K $.m@ 1 | json.merge K $ {"m@":1}
        json.numincrby K $.m@ 1;json.nummultby K $.m@ 1;json.numpowby K $.m@ 1 | json.get K $.m@;json.objlen K
        json.toggle K $.t;json.clear K $.o | json.mset K $.m@ 1"""
        + ANY_KEY,
    ),
    Subject(
        "JSON elements",
        1000,
        """json.set K $ [0[[,"element@"]],0]""",
        """json.set K $[@] "element@" | json.arrappend K $ 1;json.arrpop K
        json.arrinsert K $ 0 1;json.arrtrim K $ 1 -1""",
    ),
    Subject("JSON text", 1000, 'json.set K $ "[[0123456789]]"', 'json.strappend K $ "x";json.strlen K'),
]

STREAMS = [
    Subject(
        "entries",
        1000,
        ENTRIES,
        """xrange K @ + count 1 | xinfo stream K | xadd K maxlen % # f v | xadd K # f v;xtrim K maxlen ~ %
        xadd K # f v;xdel K # | xadd K # f v;xdelex K acked ids 1 # | xsetid K #"""
        + ANY_KEY,
    ),
    Subject(
        "pending entries",
        1000,
        f"{GROUP};{ENTRIES}xreadgroup group g c1 streams K >",
        f"""{DELIVERY};xack K g # | {DELIVERY};xackdel K g ids 1 # | xclaim K g c1 0 @ | xautoclaim K g c1 0 @ count 1
        xpending K g;xpending K g @ + 1 c1 | xreadgroup group g c1 count 1 streams K 0 | xinfo stream K full count 1
        xnack K g fail ids 1 @;xclaim K g c1 0 @ | xreadgroup group g c1 count 1 claim 0 streams K >
        xclaim K g c2 0 @;xgroup delconsumer K g c2;xclaim K g c1 0 @ force""",
    ),
    Subject(
        "consumers",
        200,
        f"{GROUP};[[xgroup createconsumer K g c@;]]",
        f"""{DELIVERY};xack K g # | xgroup delconsumer K g c@;xgroup createconsumer K g c@ | xgroup setid K g $
        xinfo groups K | xpending K g | memory usage K""",
    ),
    Subject(
        "groups",
        200,
        f"{GROUP};[[xgroup create K g@ 0;]]",
        f"""{DELIVERY};xack K g # | xgroup destroy K g@;xgroup create K g@ 0 | xadd K maxlen 9 # f v | xinfo stream K
        xadd K # f v;xdel K # | xadd K # f v;xdelex K acked ids 1 # | xadd K acked maxlen 9 # f v"""
        + ANY_KEY,
    ),
    Subject(
        "producers",
        200,
        "xadd K 1 f v;[[xadd K idmp p@ 1 * f v;]]",
        "xadd K idmp p@ 1 * f v | xadd K idmp p@ # * f v | xidmprecord K p@ # 1-0 | xinfo stream K",
    ),
    Subject(
        "producer records",
        100,
        "xadd K 1 f v;xcfgset K idmp-maxsize %;[[xadd K idmp p @ * f v;]]",
        "xadd K idmp p # * f v | xadd K idmpauto p * f #",
    ),
]

CLIENTS = [
    Subject("watched keys", 200, "", "watch k@;unwatch | set k@ v | watch K;multi;exec", False, "watch [[k@ ]]"),
    Subject("watchers", 20, "", f"watch w;unwatch | set w v | {BYSTANDER}", False, "watch w"),
    Subject("awaited keys", 200, "", f"set k@ v;del k@ | {BYSTANDER}", others="blpop [[k@ ]]0"),
    Subject("blocked clients", 40, "", f"set w v;del w | {BYSTANDER}", others="blpop w k@ 9999"),
    Subject("workers", 40, "", "lpush K v", others="blpop K 0", turns=100),
    Subject(
        "blocked consumers",
        20,
        GROUP,
        "xadd K * f v",
        others="xreadgroup group g c@ count 1 block 0 noack streams K >",
        turns=100,
    ),
    Subject(
        "channels", 200, "", "publish c@ m | subscribe c#;unsubscribe | pubsub numsub c@", False, "subscribe [[c@ ]]"
    ),
    Subject("shard channels", 200, "", "spublish c@ m | ssubscribe c#;sunsubscribe", False, "ssubscribe [[c@ ]]"),
    Subject(
        "patterns", 100, "", "publish x m | psubscribe c#*;punsubscribe | pubsub numpat", False, "psubscribe [[c@* ]]"
    ),
    Subject("subscribers", 20, "", f"subscribe c;unsubscribe | pubsub numsub c | {BYSTANDER}", False, "subscribe c"),
    Subject(
        "tracked keys",
        200,
        "",
        "set K v | client tracking on;get k@;client tracking off",
        False,
        "hello 3;client tracking on;exists [[k@ ]]",
    ),
    Subject(
        "tracking clients",
        20,
        "",
        "set K v | client tracking on;get w;client tracking off",
        False,
        "hello 3;client tracking on;get w",
    ),
    Subject(
        "tracked prefixes",
        20,
        "",
        "set K v | client tracking on bcast prefix x;client tracking off",
        False,
        "hello 3;client tracking on bcast prefix p@:",
    ),
]

LONG_REQUESTS = [
    Subject(
        "arguments",
        100,
        "",
        f"""mset [[k@ v ]];mget [[k@ ]];touch [[k@ ]];del [[k@ ]] | msetnx [[k@ v ]];unlink [[k@ ]] | exists [[K ]]
        msetex % [[k@ v ]]ex 99;del [[k@ ]] | hset K [[f@ v ]];hmget K [[f@ ]];hdel K [[f@ ]]
        hsetex K ex 99 fields % [[f@ v ]];hexpire K 999 fields % [[f@ ]];hgetdel K fields % [[f@ ]]
        sadd K [[-@ ]];smismember K [[@ ]];srem K [[-@ ]] | saddex K ex 99 members % [[m@ ]];spop K %
        zadd K [[-@ m@ ]];zmscore K [[m@ ]];zrem K [[m@ ]] | geoadd K [[1.@ 2 m@ ]];zpopmin K %
        lpush K [[x y ]];lrem K 0 x;lpop K % | pfadd K [[@ ]];del K | bitfield K [[set u8 @0 1 ]];del K
        bf.madd K [[@ ]];del K | xadd K * [[f@ v ]];del K | lmpop % [[k@ ]]left | blpop [[k@ ]]0.001
        {GROUP};{ENTRIES}xclaim K g c 0 [[@ ]]force;xack K g [[@ ]];xdel K [[@ ]];del K
        {GROUP};{ENTRIES}xclaim K g c 0 [[@ ]]force;xnack K g fail ids % [[@ ]];xackdel K g ids % [[@ ]];del K
        json.set K $ {{[["m@":1,]]"m":1}};json.get K [[$.m@ ]];del K | json.mset [[k@ $ 1 ]];del [[k@ ]]
        json.set K $ {{}};json.mset [[K $.m@ 1 ]];json.numincrby K $.* 1;json.del K $.*;del K
        json.set K $ {{}};json.merge K $ {{[["m@":1,]]"m":1}};json.merge K $ {{[["m@":null,]]"m":1}};del K
        json.set K $ [];json.arrappend K $ [[@ ]];json.del K $[*];del K | eval return(1) % [[k@ ]]
        watch [[k@ ]];multi;exec | subscribe [[c@ ]];unsubscribe [[c@ ]] | psubscribe [[c@* ]];punsubscribe""",
        nests=False,
    ),
    Subject(
        "sources",
        50,
        "[[sadd all m@ n@;zadd ranked @ m@ @ n@;sadd s@ m@;set b@ x;xgroup create x@ g 0 mkstream;]]",
        """sdiff all [[s@ ]] | sdiffstore K all [[s@ ]] | sdiffcard %+1 all [[s@ ]] | sunionstore K all [[s@ ]]
        sunion [[s@ ]] | sinter all [[s@ ]] | zdiff %+1 ranked [[s@ ]] | zdiffstore K %+1 ranked [[s@ ]]
        zunionstore K %+1 ranked [[s@ ]] | zinter %+1 ranked [[s@ ]] | sdiffcard %+1 all [[s@ ]]limit %
        bitop or K [[b@ ]] | pfcount [[none@ ]] | xread streams [[x@ ]][[0 ]] | xread block 1 streams [[x@ ]][[$ ]]
        xreadgroup group g c streams [[x@ ]][[> ]]""",
        nests=False,
    ),
    Subject(
        "commands",
        50,
        "",
        f"""multi;[[incr K;]]exec | multi;[[incr k@;]]exec | multi;[[mset k@ 1 l@ 1;]]exec | [[watch k@;]]multi;exec
        multi;[[incr k@;ping;]]exec | multi;dbsize;[[incr k@;]]exec | multi;dbsize;[[incr k@;ping;]]exec
        multi;[[publish c m;]]exec | multi;[[eval return(1) 0;]]exec | multi;[[{INCREMENT} k@;]]exec
        multi;[[{INCREMENT} k@;incr l@;]]exec | [[{INCREMENT} k@;]]
        eval [[redis.call('incr','k@')]] 0 | eval [[redis.call('incr','k@')]] % [[k@ ]]""",
        nests=False,
    ),
]

SUBJECTS = VALUES + STREAMS + CLIENTS + LONG_REQUESTS
