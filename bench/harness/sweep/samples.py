"""A sample request for every data command, and for common commands without keys.

Commas separate samples, and " ; " separates the commands of one sample. @a and @b are keys that exist, and @n and @m
are new keys. A word that begins with 0x stands for those bytes.
"""

import hashlib

SCRIPT = "return redis.call('get',KEYS[1])"
SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()
LIBRARY = f"""#!lua name=samples
redis.register_function{{function_name='get', callback=function(KEYS) {SCRIPT} end, flags={{'no-writes'}}}}"""
# What DUMP returns for the string "10", in RDB version 9.
PAYLOAD = "0x00c00a0900be6d06895a28000a"
# A Unix time in the year 2096.
LATER = 4_000_000_000

# The samples, by the commands that create their keys.
SAMPLES = {
    "SET @a 10": f"""
        APPEND @a x, DECR @a, DECRBY @a 2, DELEX @a IFEQ 10, DELIFEQ @a 10, DIGEST @a, GET @a, GETDEL @a,
        GETEX @a EX 99, GETRANGE @a 0 1, GETSET @a x, INCR @a, INCRBY @a 2, INCRBYFLOAT @a 0.5, INCREX @a, LCS @a @b,
        MGET @a @b, MSET @a x @b y, MSETEX 2 @a x @b y EX 99, MSETNX @n x @m y, PSETEX @a 99000 x, SET @a x,
        SETEX @a 99 x, SETNX @n x, SETRANGE @a 1 x, STRLEN @a, SUBSTR @a 0 1,

        BITCOUNT @a, BITFIELD @a INCRBY u4 0 1, BITFIELD_RO @a GET u4 0, BITOP AND @n @a @b, BITPOS @a 1, GETBIT @a 1,
        SETBIT @a 1 1,

        COPY @a @n, DEL @a, DEL @a @b, DUMP @a, EXISTS @a, EXISTS @a @b, EXPIRE @a 99, EXPIREAT @a {LATER},
        EXPIRETIME @a, MEMORY USAGE @a, MOVE @a 1, OBJECT ENCODING @a, OBJECT IDLETIME @a, OBJECT REFCOUNT @a,
        PERSIST @a, PEXPIRE @a 99000, PEXPIREAT @a {LATER}000, PEXPIRETIME @a, PTTL @a, RENAME @a @n, RENAMENX @a @n,
        RESTORE @n 0 {PAYLOAD}, TOUCH @a, TOUCH @a @b, TTL @a, TYPE @a, UNLINK @a, UNLINK @a @b,

        EVAL "return 1" 0, EVAL "{SCRIPT}" 1 @a, EVAL "{SCRIPT}" 2 @a @b, EVAL_RO "{SCRIPT}" 1 @a, EVALSHA {SHA} 1 @a,
        EVALSHA_RO {SHA} 1 @a, FCALL get 1 @a, FCALL_RO get 1 @a, SCRIPT EXISTS {SHA}, SCRIPT LOAD "{SCRIPT}",
        MULTI ; INCR @a ; EXEC, MULTI ; INCR @a ; INCR @b ; EXEC, WATCH @a ; MULTI ; INCR @a ; EXEC, WATCH @a ; UNWATCH,

        ACL WHOAMI, CLIENT GETNAME, CLIENT ID, CLIENT INFO, CLIENT SETINFO LIB-NAME x, CLIENT SETNAME x, COMMAND COUNT,
        CONFIG GET maxmemory, DBSIZE, ECHO x, HELLO 2, INFO server, KEYS @a*, PING, PUBLISH @n x, PUBSUB NUMSUB @n,
        RANDOMKEY, ROLE, SCAN 0, SCAN 0 MATCH @a* COUNT 1000, SELECT 0, SPUBLISH @n x, SUBSCRIBE @n ; UNSUBSCRIBE @n,
        TIME, WAIT 0 0,

        PING ; GET @a, SELECT 0 ; GET @a, SET @a x ; PUBLISH @n x, TIME ; GET @a
    """,
    "HSET @a f 1 g 2": f"""
        HDEL @a f, HEXISTS @a f, HEXPIRE @a 99 FIELDS 1 f, HEXPIREAT @a {LATER} FIELDS 1 f, HEXPIRETIME @a FIELDS 1 f,
        HGET @a f, HGETALL @a, HGETDEL @a FIELDS 1 f, HGETEX @a EX 99 FIELDS 1 f, HINCRBY @a f 1, HINCRBYFLOAT @a f 0.5,
        HKEYS @a, HLEN @a, HMGET @a f g, HMSET @a f x, HPERSIST @a FIELDS 1 f, HPEXPIRE @a 99000 FIELDS 1 f,
        HPEXPIREAT @a {LATER}000 FIELDS 1 f, HPEXPIRETIME @a FIELDS 1 f, HPTTL @a FIELDS 1 f, HRANDFIELD @a, HSCAN @a 0,
        HSET @a f x, HSETEX @a EX 99 FIELDS 1 f x, HSETNX @a h x, HSTRLEN @a f, HTTL @a FIELDS 1 f, HVALS @a
    """,
    "RPUSH @a 3 1 2": """
        BLMOVE @a @b LEFT RIGHT 1, BLMOVEM @a @b LEFT RIGHT 1, BLMPOP 1 2 @a @b LEFT, BLPOP @a 1, BRPOP @a 1,
        BRPOP @n @a 1, BRPOPLPUSH @a @b 1, LINDEX @a 1, LINSERT @a AFTER 1 x, LLEN @a, LMOVE @a @b LEFT RIGHT,
        LMOVEM @a @b LEFT RIGHT, LMPOP 2 @a @b LEFT, LPOP @a, LPOS @a 1, LPUSH @a x, LPUSHX @a x, LRANGE @a 0 -1,
        LREM @a 1 1, LSET @a 1 x, LTRIM @a 0 1, RPOP @a, RPOPLPUSH @a @b, RPUSH @a x, RPUSHX @a x, SORT @a,
        SORT @a BY @n* GET @m*, SORT @a STORE @n, SORT_RO @a
    """,
    "SADD @a x y z": f"""
        SADD @a w, SADDEX @a EX 99 MEMBERS 1 w, SCARD @a, SDIFF @a @b, SDIFFCARD 2 @a @b, SDIFFSTORE @n @a @b,
        SEXPIRE @a 99 MEMBERS 1 x, SEXPIREAT @a {LATER} MEMBERS 1 x, SEXPIRETIME @a MEMBERS 1 x, SINTER @a @b,
        SINTERCARD 2 @a @b, SINTERSTORE @n @a @b, SISMEMBER @a x, SMEMBERS @a, SMISMEMBER @a x w, SMOVE @a @b x,
        SPERSIST @a MEMBERS 1 x, SPEXPIRE @a 99000 MEMBERS 1 x, SPEXPIREAT @a {LATER}000 MEMBERS 1 x,
        SPEXPIRETIME @a MEMBERS 1 x, SPOP @a, SPTTL @a MEMBERS 1 x, SRANDMEMBER @a, SREM @a x, SSCAN @a 0,
        STTL @a MEMBERS 1 x, SUNION @a @b, SUNIONCARD 2 @a @b, SUNIONSTORE @n @a @b
    """,
    "ZADD @a 1 x 2 y 3 z": """
        BZMPOP 1 2 @a @b MIN, BZPOPMAX @a 1, BZPOPMIN @a 1, ZADD @a 4 w, ZCARD @a, ZCOUNT @a 1 2, ZDIFF 2 @a @b,
        ZDIFFSTORE @n 2 @a @b, ZINCRBY @a 1 x, ZINTER 2 @a @b, ZINTERCARD 2 @a @b, ZINTERSTORE @n 2 @a @b,
        ZLEXCOUNT @a - +, ZMPOP 2 @a @b MIN, ZMSCORE @a x y, ZPOPMAX @a, ZPOPMIN @a, ZRANDMEMBER @a, ZRANGE @a 0 -1,
        ZRANGEBYLEX @a - +, ZRANGEBYSCORE @a 1 2, ZRANGESTORE @n @a 0 -1, ZRANK @a y, ZREM @a x,
        ZREMRANGEBYLEX @a - [x, ZREMRANGEBYRANK @a 0 1, ZREMRANGEBYSCORE @a 1 2, ZREVRANGE @a 0 -1,
        ZREVRANGEBYLEX @a + -, ZREVRANGEBYSCORE @a 2 1, ZREVRANK @a y, ZSCAN @a 0, ZSCORE @a x, ZUNION 2 @a @b,
        ZUNIONSTORE @n 2 @a @b
    """,
    "GEOADD @a 10 50 x 10.1 50 y": """
        GEOADD @a 11 50 z, GEODIST @a x y, GEOHASH @a x, GEOPOS @a x, GEORADIUS @a 10 50 9 km,
        GEORADIUS_RO @a 10 50 9 km, GEORADIUSBYMEMBER @a x 9 km, GEORADIUSBYMEMBER_RO @a x 9 km,
        GEOSEARCH @a FROMMEMBER x BYRADIUS 9 km, GEOSEARCHSTORE @n @a FROMMEMBER x BYRADIUS 9 km
    """,
    "PFADD @a x y": "PFADD @a z, PFCOUNT @a, PFCOUNT @a @b, PFDEBUG ENCODING @a, PFMERGE @n @a @b",
    "XADD @a 1 f x ; XGROUP CREATE @a g 0 ; XREADGROUP GROUP g c STREAMS @a > ; XADD @a 2 f y": """
        XACK @a g 1, XACKDEL @a g IDS 1 1, XADD @a * f x, XAUTOCLAIM @a g d 0 0, XCFGSET @a IDMP-DURATION 99,
        XCLAIM @a g d 0 1, XDEL @a 1, XDELEX @a IDS 1 1, XGROUP CREATE @a h 0, XGROUP CREATECONSUMER @a g d,
        XGROUP DELCONSUMER @a g c, XGROUP DESTROY @a g, XGROUP SETID @a g 0, XIDMPRECORD @a p i 1-0,
        XINFO CONSUMERS @a g, XINFO GROUPS @a, XINFO STREAM @a, XLEN @a, XNACK @a g FAIL IDS 1 1, XPENDING @a g,
        XRANGE @a - +, XREAD STREAMS @a 0, XREAD BLOCK 1 STREAMS @a 0, XREAD STREAMS @a @b 0 0,
        XREADGROUP GROUP g c STREAMS @a >, XREADGROUP GROUP g c BLOCK 1 STREAMS @a >, XREVRANGE @a + -, XSETID @a 3,
        XTRIM @a MAXLEN 1
    """,
    """JSON.SET @a $ '{"n":2,"s":"x","b":true,"l":[1,2]}'""": """
        JSON.ARRAPPEND @a $.l 3, JSON.ARRINDEX @a $.l 2, JSON.ARRINSERT @a $.l 0 3, JSON.ARRLEN @a $.l,
        JSON.ARRPOP @a $.l, JSON.ARRTRIM @a $.l 0 0, JSON.CLEAR @a $.l, JSON.DEBUG MEMORY @a, JSON.DEL @a $.n,
        JSON.FORGET @a $.n, JSON.GET @a $.n, JSON.MERGE @a $.n 3, JSON.MGET @a @b $.n, JSON.MSET @a $.n 3 @b $.n 3,
        JSON.NUMINCRBY @a $.n 2, JSON.NUMMULTBY @a $.n 2, JSON.NUMPOWBY @a $.n 2, JSON.OBJKEYS @a, JSON.OBJLEN @a,
        JSON.RESP @a, JSON.SET @a $.n 3, JSON.STRAPPEND @a $.s '"y"', JSON.STRLEN @a $.s, JSON.TOGGLE @a $.b,
        JSON.TYPE @a
    """,
    "BF.ADD @a x": """
        BF.ADD @a y, BF.CARD @a, BF.DEBUG @a, BF.EXISTS @a x, BF.INFO @a, BF.INSERT @a ITEMS y, BF.MADD @a y z,
        BF.MEXISTS @a x y, BF.RESERVE @n 0.01 100, BF.SCANDUMP @a 0
    """,
}
