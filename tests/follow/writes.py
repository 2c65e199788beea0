"""Random sequences of every write command of Redis and Valkey that slotcast can follow, with their options."""

import random
from collections.abc import Iterator

# A word in lower case is a kind of key or argument. `a|b` is one of the two, `x?` is optional, `x+` comes up to three times,
# and a comma joins words. A source that lacks a command or an option refuses it, and passes nothing on.
FAMILIES = {
    "string": """
        SET string word NX|XX|IFEQ,word|IFNE,word|IFDNE,0123456789abcdef? GET? expiry|KEEPTTL?; SET string number
        SETNX string word; SETEX string ttl word; PSETEX string ttl word; GETSET string word; GETDEL string
        GETEX string expiry|PERSIST; MSET string,word+; MSETNX string,word+; APPEND string word; SETRANGE string count word
        MSETEX 2 string word string word NX|XX? expiry|KEEPTTL? NX?; DELIFEQ string word; DELEX string IFEQ,word|IFNE,word?
        INCR string; DECR string; INCRBY string index; DECRBY string index; INCRBYFLOAT string number
        INCREX string BYINT,index|BYFLOAT,number? SATURATE? LBOUND,index? UBOUND,count? expiry|PERSIST? ENX?
        SETBIT string count 0|1; BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE string string+
        BITFIELD string OVERFLOW,WRAP|OVERFLOW,SAT|OVERFLOW,FAIL? SET|INCRBY u4|i8|u63|i64 count index GET,u8,#1?""",
    "list": """
        LPUSH list word+; RPUSH list word+; RPUSH list count+; LPUSHX list word+; RPUSHX list word+; LPOP list count?
        RPOP list count?; LSET list index word; LINSERT list BEFORE|AFTER word word; LREM list index word; LTRIM list index index
        LMOVE list list end end; RPOPLPUSH list list; LMPOP 2 list list end COUNT,count?; BLPOP list+ 1; BRPOP list+ 1
        BLMOVE list list end end 1; BRPOPLPUSH list list 1; BLMPOP 1 2 list list end COUNT,count?; SET string count
        SORT list BY,nosort|BY,pattern|ALPHA? DESC? LIMIT,count,index? GET,#? GET,pattern? STORE list""",
    "set": """
        SADD set word+; SADD set word+; SADD set count+; SREM set word+; SMOVE set set word; SPOP set count?
        SINTERSTORE set set+; SUNIONSTORE set set+; SDIFFSTORE set set+; SORT set BY,nosort|ALPHA? DESC? STORE list""",
    "zset": """
        ZADD zset number,word+; ZADD zset number,word+; ZADD zset NX|XX? GT|LT? CH? INCR? number word; ZINCRBY zset number word
        ZREM zset word+; ZPOPMIN zset count?; ZPOPMAX zset count?; ZMPOP 2 zset zset MIN|MAX COUNT,count?; BZPOPMIN zset+ 1
        BZPOPMAX zset+ 1; BZMPOP 1 2 zset zset MIN|MAX COUNT,count?; ZREMRANGEBYRANK zset index index
        ZREMRANGEBYSCORE zset number|(1 number; ZADD lex 0,word+; ZREMRANGEBYLEX lex -|[a|(1 [b|(c; SADD set word+
        ZRANGESTORE zset zset index index REV?; ZRANGESTORE zset zset number number BYSCORE REV? LIMIT,count,index?
        ZRANGESTORE zset lex -|(1 [c BYLEX LIMIT,count,index?; ZDIFFSTORE zset 2 zset zset|set; SORT zset BY nosort DESC? STORE list
        ZUNIONSTORE zset 3 zset zset zset|set WEIGHTS,number,number,number? AGGREGATE,aggregate?
        ZINTERSTORE zset 2 zset zset|set WEIGHTS,number,number? AGGREGATE,aggregate?""",
    "geo": """
        GEOADD geo NX|XX? CH? place+; GEOADD geo place+
        GEOSEARCHSTORE near geo FROMLONLAT,14,38|FROMMEMBER,a BYRADIUS,radius|BYBOX,400,radius ASC|DESC? COUNT,count|COUNT,1,ANY?
        GEOSEARCHSTORE distances geo FROMLONLAT 14 38 BYRADIUS radius STOREDIST
        GEORADIUS geo 15 37 radius DESC? COUNT,count|COUNT,2,ANY? STORE,near|STOREDIST,distances
        GEORADIUSBYMEMBER geo a radius COUNT,count? STORE,near|STOREDIST,distances""",
    "hash": """
        HSET hash word,word+; HMSET hash word,number+; HSETNX hash word word; HDEL hash word+; HINCRBY hash word index
        HINCRBYFLOAT hash word number; HGETDEL hash fields; HPERSIST hash fields; HGETEX hash expiry|PERSIST fields
        HGETEX hash fields expiry|PERSIST; HEXPIRE hash ttl|0 if? fields if?; HPEXPIRE hash ttl if? fields if?
        HEXPIREAT hash second if? fields if?; HPEXPIREAT hash millisecond if? fields if?
        HSETEX hash NX|XX? FNX|FXX? expiry|KEEPTTL? FIELDS 2 word word word word; HSETEX hash FIELDS 1 word 1 FXX? expiry|KEEPTTL""",
    "counter": "PFADD counter word+; PFADD counter; PFCOUNT counter+; PFMERGE counter counter+; PFDEBUG TODENSE|GETREG counter",
    "stream": """
        XADD stream 5-* word,word+; XADD stream 5-* a 1; XADD stream 5-* a 2; XADD stream NOMKSTREAM? trim 5-*|id a 3
        XADD produced IDMP,p,count|IDMPAUTO,p|NOMKSTREAM trim? * a 1|2; XCFGSET produced IDMP-MAXSIZE 2; XIDMPRECORD stream p word id
        XTRIM stream trim; XDEL stream id+; XDELEX stream references? IDS 2 id id references?
        XSETID stream 5-8 ENTRIESADDED,100? MAXDELETEDID,id?; XGROUP CREATE stream group 0|$ MKSTREAM ENTRIESREAD,0?
        XGROUP CREATE stream G 0 MKSTREAM; XGROUP SETID stream group id|$ ENTRIESREAD,0?; XGROUP DESTROY stream H
        XGROUP CREATECONSUMER stream group A|B; XGROUP DELCONSUMER stream group A|B; XREADGROUP GROUP G A STREAMS stream >
        XREADGROUP GROUP group A|B COUNT,count? CLAIM,0? NOACK? STREAMS stream >; XACK stream group id+
        XNACK stream group SILENT|FAIL|FATAL IDS 2 id id RETRYCOUNT,count? FORCE?
        XACKDEL stream group references? IDS 2 id id; XAUTOCLAIM stream group A|B 0 id COUNT,count? JUSTID?
        XCLAIM stream group A|B 0 id+ IDLE,ttl|TIME,ttl? RETRYCOUNT,count? FORCE? JUSTID? LASTID,5-9?""",
    "keys": """
        SET string word; RPUSH list word; HSET hash word word; DEL any+; UNLINK any; RENAME any any; RENAMENX any any
        COPY any any DB,0? REPLACE?; PERSIST any; EXPIRE any ttl|0 if?; PEXPIRE any ttl if?; EXPIREAT any second if?
        PEXPIREAT any millisecond if?; RESTORE any 0|ttl payload REPLACE? IDLETIME,5|FREQ,5?
        RESTORE any millisecond payload ABSTTL REPLACE; PUBLISH news word; SPUBLISH news word""",
}
KEYS = {"string": 3, "list": 2, "set": 3, "zset": 3, "lex": 1, "geo": 1, "near": 3, "distances": 2, "hash": 1, "counter": 3,
        "stream": 1, "produced": 1}
ARGUMENTS = {
    "word": "a|b|c|1|2|007||é|FIELDS|" + "x" * 70,
    "number": "0|1|-1|0.1|0.2|0.7|1e3|-2.5|1e-17|100000000000000000000|inf|-inf",
    "index": "0|1|2|-1|-2|100|-100",
    "count": "0|1|2|3|5",
    "end": "LEFT|RIGHT",
    "aggregate": "SUM|MIN|MAX|COUNT",
    "place": "13.361389,38.115556,a|15.087269,37.502669,b|14.2,38.3,c|12.5,41.9,d|-179.9,85,e",
    "radius": "200,km|500,mi|90000,m|9e7,ft",
    "ttl": "1000000|2000000",
    "second": "17000000000|18000000000|1",
    "millisecond": "17000000000123|18000000000123|1",
    "expiry": "EX,ttl|PX,ttl|EXAT,second|PXAT,millisecond",
    "if": "NX|XX|GT|LT",
    "fields": "FIELDS,1,word|FIELDS,3,word,word,word",
    "id": "5|5-1|5-2|5-3|5-5",
    "group": "G|G|H",
    "references": "KEEPREF|DELREF|ACKED",
    "trim": "MAXLEN,count|MINID,=,id|MAXLEN,~,count|MINID,~,id,LIMIT,count|references,MAXLEN,count|MAXLEN,~,1,LIMIT,2,DELREF",
    "any": "string|list|hash",
}
TEMPLATES = {name: [words for line in text.replace(";", "\n").splitlines() if (words := line.split())] for name, text in FAMILIES.items()}


def sequence(seed: int, payload: bytes) -> list[list[str | bytes]]:
    """Requests of one family, on keys with the seed as their hash tag. `payload` is any DUMP."""
    rng = random.Random(seed)

    def expand(text: str) -> Iterator[str | bytes]:
        for word in rng.choice(text.split("|")).split(","):
            if word in ARGUMENTS:
                yield from expand(ARGUMENTS[word])
            elif word in KEYS:
                yield f"{{{seed}}}{word}{rng.randrange(KEYS[word])}"
            else:
                yield {"pattern": f"{{{seed}}}string*", "payload": payload}.get(word, word)

    def times(part: str) -> int:
        return rng.choice({"?": [0, 0, 1], "+": [1, 2, 3]}.get(part[-1], [1]))

    templates = list(TEMPLATES.values())[seed % len(TEMPLATES)]
    chosen = rng.choices(templates, k=2 * len(templates))
    return [[word for part in template for _ in range(times(part)) for word in expand(part.rstrip("?+"))] for template in chosen]
