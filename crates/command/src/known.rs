//! Since which version nodes know a command ([`slotcast_base::version`]): the newest, unless an earlier one knew it.
//!
//! So who adds a command has nothing to do for it. Who raises `NEWEST` after a release adds what that release knew here.

use slotcast_base::version::{FIRST, NEWEST};

/// Data commands and subcommands of version 1.
#[rustfmt::skip]
const VERSION_1: &[&str] = &[
    "append", "copy", "dbsize", "decr", "decrby", "del", "encoding", "exists", "expire", "expireat",
    "expiretime", "flushall", "flushdb", "freq", "get", "getdel", "getex", "getrange", "getset", "hdel",
    "help", "hexists", "hget", "hgetall", "hincrby", "hincrbyfloat", "hkeys", "hlen", "hmget", "hmset",
    "hrandfield", "hscan", "hset", "hsetnx", "hstrlen", "hvals", "idletime", "incr", "incrby",
    "incrbyfloat", "keys", "lcs", "mget", "mset", "msetnx", "persist", "pexpire", "pexpireat",
    "pexpiretime", "psetex", "pttl", "randomkey", "refcount", "rename", "renamenx", "scan", "set",
    "setex", "setnx", "setrange", "strlen", "substr", "touch", "ttl", "type", "unlink", "usage",
];

/// Those that came with version 2.
#[rustfmt::skip]
const VERSION_2: &[&str] = &[
    "bitcount", "bitfield", "bitfield_ro", "bitop", "bitpos", "blmove", "blmpop", "blpop", "brpop",
    "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin", "consumers", "create", "createconsumer", "delconsumer",
    "delete", "delex", "delifeq", "destroy", "digest", "dump", "eval", "eval_ro", "evalsha", "evalsha_ro",
    "fcall", "fcall_ro", "flush", "function", "geoadd", "geodist", "geohash", "geopos", "georadius",
    "georadius_ro", "georadiusbymember", "georadiusbymember_ro", "geosearch", "geosearchstore", "getbit",
    "groups", "hexpire", "hexpireat", "hexpiretime", "hgetdel", "hgetex", "hpersist", "hpexpire",
    "hpexpireat", "hpexpiretime", "hpttl", "hsetex", "httl", "increx", "kill", "lindex", "linsert", "list",
    "llen", "lmove", "lmpop", "load", "lpop", "lpos", "lpush", "lpushx", "lrange", "lrem", "lset", "ltrim",
    "memory", "move", "msetex", "object", "pfadd", "pfcount", "pfmerge", "restore", "restore-asking", "rpop",
    "rpoplpush", "rpush", "rpushx", "sadd", "scard", "script", "sdiff", "sdiffstore", "setbit", "setid",
    "sinter", "sintercard", "sinterstore", "sismember", "smembers", "smismember", "smove", "sort", "sort_ro",
    "spop", "srandmember", "srem", "sscan", "stats", "stream", "sunion", "sunionstore", "swapdb", "version",
    "xack", "xadd", "xautoclaim", "xclaim", "xdel", "xgroup", "xinfo", "xlen", "xpending", "xrange", "xread",
    "xreadgroup", "xrevrange", "xsetid", "xtrim", "zadd", "zcard", "zcount", "zdiff", "zdiffstore", "zincrby",
    "zinter", "zintercard", "zinterstore", "zlexcount", "zmpop", "zmscore", "zpopmax", "zpopmin",
    "zrandmember", "zrange", "zrangebylex", "zrangebyscore", "zrangestore", "zrank", "zrem", "zremrangebylex",
    "zremrangebyrank", "zremrangebyscore", "zrevrange", "zrevrangebylex", "zrevrangebyscore", "zrevrank",
    "zscan", "zscore", "zunion", "zunionstore",
];

/// Those that came with version 3.
const VERSION_3: &[&str] = &["show", "xackdel", "xdelex"];

/// Those that came with version 6.
#[rustfmt::skip]
const VERSION_6: &[&str] = &[
    "abort", "apply", "begin", "bf.add", "bf.card", "bf.debug", "bf.exists", "bf.info", "bf.insert",
    "bf.loadchunk", "bf.madd", "bf.mexists", "bf.reserve", "bf.scandump", "end", "import", "json.arrappend",
    "json.arrindex", "json.arrinsert", "json.arrlen", "json.arrpop", "json.arrtrim", "json.clear",
    "json.debug", "json.del", "json.forget", "json.get", "json.merge", "json.mget", "json.mset",
    "json.numincrby", "json.nummultby", "json.objkeys", "json.objlen", "json.resp", "json.set",
    "json.strappend", "json.strlen", "json.toggle", "json.type", "status",
];

/// Those that came with version 7.
const VERSION_7: &[&str] = &["xcfgset", "xidmprecord", "xnack"];

/// The first version that knows a data command of this name.
pub const fn since(name: &str) -> u16 {
    match (is_among(name, VERSION_1), is_among(name, VERSION_2), is_among(name, VERSION_3)) {
        (true, ..) => FIRST,
        (_, true, _) => 2,
        (.., true) => 3,
        _ if is_among(name, VERSION_6) => 6,
        _ if is_among(name, VERSION_7) => 7,
        _ => NEWEST,
    }
}

const fn is_among(name: &str, names: &[&str]) -> bool {
    let mut at = 0;
    while at < names.len() && !is_same(names[at].as_bytes(), name.as_bytes()) {
        at += 1;
    }
    at < names.len()
}

/// `==`, which constants cannot use.
const fn is_same(a: &[u8], b: &[u8]) -> bool {
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::rows;

    #[test]
    fn what_no_earlier_version_knew_is_of_the_newest() {
        assert_eq!([since("set"), since("se"), since("sett"), since("zadd")], [FIRST, NEWEST, NEWEST, 2]);
        let known = || rows().flat_map(|row| std::iter::once(row).chain(row.subcommands));
        let is_gone = |name: &&&str| !known().any(|row| row.name == **name);
        let gone: Vec<_> = [VERSION_1, VERSION_2, VERSION_3, VERSION_6, VERSION_7]
            .into_iter()
            .flatten()
            .filter(is_gone)
            .collect();
        assert!(gone.is_empty(), "logs may hold {gone:?}");
        assert!(known().filter(|row| matches!(row.group, "json" | "bf")).all(|row| row.version == 6));
        let new: Vec<_> = known().filter(|row| row.version == NEWEST).map(|row| row.name).collect();
        assert!(new.is_empty(), "these are refused during an upgrade: {new:?}");
    }
}
