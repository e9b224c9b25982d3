//! Directives of Redis and Valkey that mean nothing to this server, for operators who bring their `redis.conf` along.
//!
//! Most tune a mechanism that is not here, so whatever they say changes nothing: they are ignored. Some promise
//! something (a file on disk, an encrypted port, another server to follow), and are ignored only while they promise
//! nothing. Otherwise an operator would rely on what is not there.
//!
//! The [table of directives](super::directives) comes first: what it knows and can set is never looked up here.

/// What to do with a directive that this server cannot follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It changes nothing here.
    PassOver,
    /// It asks for something that is not here, but that is not needed either: what happens instead.
    Warn(&'static str),
    /// It asks for something that is not here: why, and what to do instead.
    Refuse(&'static str),
    /// Redis does not have it either.
    Unknown,
}

/// Judges a directive by its name, in any case of letters, and its value.
pub fn judge(name: &str, value: &str) -> Verdict {
    let is = |known: &str| known.eq_ignore_ascii_case(name);
    if let Some((_, promises_nothing, advice)) = PROMISES.iter().find(|promise| is(promise.0)) {
        return if promises_nothing(value) { Verdict::PassOver } else { Verdict::Refuse(advice) };
    }
    if is("daemonize") {
        return if is_no(value) { Verdict::PassOver } else { Verdict::Warn(FOREGROUND) };
    }
    if TUNING.iter().any(|known| is(known)) { Verdict::PassOver } else { Verdict::Unknown }
}

/// Name, which values promise nothing, and what to say of the others.
type Promise = (&'static str, fn(&str) -> bool, &'static str);

/// Debian's own file asks to go into the background.
const FOREGROUND: &str =
    "the node stays in the foreground; systemd or a shell can put it into the background";
const FOLLOW: &str = "nodes follow no single server: give the addresses of the cluster's nodes by join, and each shard \
    gets its replicas";
const ANNOUNCE: &str = "set cluster-announce-port";
const CIPHERS: &str = "ciphers are not for choice: only those are offered that authenticate, and keep past traffic secret \
    if the key is stolen";
const KEY_PASS: &str = "keys must not be encrypted: write the key anew by `openssl pkey -in FILE -out NEW`, and let \
    only the node's user read it";
const COPIES: &str = "a write does not wait for replicas by itself: let clients use WAIT";

const PROMISES: &[Promise] = &[
    (
        "appendonly",
        is_no,
        "there is no append-only file: write appendonly no, and have snapshots saved by the setting save",
    ),
    ("bind-source-addr", is_empty, "connections to other nodes leave by the address that the system chooses"),
    ("cluster-enabled", is_yes, "a node is always part of a cluster, be it of one: leave the line out"),
    ("databases", is_sixteen_or_less, "there are 16 databases"),
    ("import-mode", is_no, "there is no mode for imports"),
    ("include", is_empty, "only one file is read: put the lines into it"),
    ("loadmodule", is_empty, "there are no modules"),
    ("min-replicas-to-write", is_zero, COPIES),
    ("min-slaves-to-write", is_zero, COPIES),
    ("rdma-port", is_zero, "there is no RDMA"),
    ("rename-command", is_empty, "commands keep their names"),
    ("replica-announce-ip", is_empty, "set announce-host"),
    ("replica-announce-port", is_zero, ANNOUNCE),
    ("replicaof", is_nobody, FOLLOW),
    ("slave-announce-ip", is_empty, "set announce-host"),
    ("slave-announce-port", is_zero, ANNOUNCE),
    ("slaveof", is_nobody, FOLLOW),
    ("tls-ciphers", is_empty, CIPHERS),
    ("tls-ciphersuites", is_empty, CIPHERS),
    ("tls-client-key-file-pass", is_empty, KEY_PASS),
    ("tls-key-file-pass", is_empty, KEY_PASS),
    ("unixsocketgroup", is_empty, "the socket has the group of the process: start the node with that group"),
];

fn is_empty(value: &str) -> bool {
    value.is_empty()
}

fn is_zero(value: &str) -> bool {
    value == "0"
}

fn is_no(value: &str) -> bool {
    value.eq_ignore_ascii_case("no")
}

fn is_yes(value: &str) -> bool {
    value.eq_ignore_ascii_case("yes")
}

fn is_nobody(value: &str) -> bool {
    value.is_empty() || value.eq_ignore_ascii_case("no one")
}

/// An operator who uses fewer databases than there are does not notice the others.
fn is_sixteen_or_less(value: &str) -> bool {
    value.parse().is_ok_and(|count: u32| (1..=16).contains(&count))
}

/// Directives whose mechanism is not here.
const TUNING: &[&str] = &[
    "active-defrag-cycle-max",
    "active-defrag-cycle-min",
    "active-defrag-cycle-us",
    "active-defrag-ignore-bytes",
    "active-defrag-max-scan-fields",
    "active-defrag-threshold-lower",
    "active-defrag-threshold-upper",
    "active-expire-effort",
    "activedefrag",
    "activerehashing",
    "always-show-logo",
    "aof-load-truncated",
    "aof-rewrite-cpulist",
    "aof-rewrite-incremental-fsync",
    "aof-timestamp-enabled",
    "aof-use-rdb-preamble",
    "aof_rewrite_cpulist",
    "appenddirname",
    "appendfilename",
    "appendfsync",
    "auto-aof-rewrite-min-size",
    "auto-aof-rewrite-percentage",
    "bgsave-cpulist",
    "bgsave_cpulist",
    "bio-cpulist",
    "bio_cpulist",
    "cluster-allow-pubsubshard-when-down",
    "cluster-allow-reads-when-down",
    "cluster-allow-replica-migration",
    "cluster-announce-client-ipv4",
    "cluster-announce-client-ipv6",
    "cluster-announce-human-nodename",
    "cluster-blacklist-ttl",
    "cluster-config-file",
    "cluster-link-sendbuf-limit",
    "cluster-migration-barrier",
    "cluster-node-timeout",
    "cluster-preferred-endpoint-type",
    "cluster-replica-no-failover",
    "cluster-replica-validity-factor",
    "cluster-require-full-coverage",
    "cluster-slave-no-failover",
    "cluster-slave-validity-factor",
    "cluster-slot-stats-enabled",
    "crash-log-enabled",
    "crash-memcheck-enabled",
    "dbfilename",
    "disable-thp",
    "dual-channel-replication-enabled",
    "dynamic-hz",
    "enable-module-command",
    "enable-protected-configs",
    "extended-redis-compatibility",
    "hide-user-data-from-log",
    "hz",
    "ignore-warnings",
    "io-threads-do-reads",
    "jemalloc-bg-thread",
    "lazyfree-lazy-eviction",
    "lazyfree-lazy-expire",
    "lazyfree-lazy-server-del",
    "lazyfree-lazy-user-del",
    "lazyfree-lazy-user-flush",
    "list-compress-depth",
    "locale-collate",
    "log-timestamp-format",
    "logfile",
    "max-new-connections-per-cycle",
    "max-new-tls-connections-per-cycle",
    "maxmemory-eviction-tenacity",
    "min-replicas-max-lag",
    "min-slaves-max-lag",
    "no-appendfsync-on-rewrite",
    "oom-score-adj",
    "oom-score-adj-values",
    "pidfile",
    "prefetch-batch-max-size",
    "proc-title-template",
    "propagation-error-behavior",
    "rdb-del-sync-files",
    "rdb-save-incremental-fsync",
    "rdbchecksum",
    "rdbcompression",
    "rdma-bind",
    "rdma-completion-vector",
    "rdma-rx-size",
    "repl-disable-tcp-nodelay",
    "repl-diskless-load",
    "repl-diskless-sync",
    "repl-diskless-sync-delay",
    "repl-diskless-sync-max-replicas",
    "repl-ping-replica-period",
    "repl-ping-slave-period",
    "repl-timeout",
    "replica-announced",
    "replica-ignore-disk-write-errors",
    "replica-ignore-maxmemory",
    "replica-lazy-flush",
    "replica-priority",
    "replica-read-only",
    "replica-serve-stale-data",
    "sanitize-dump-payload",
    "server-cpulist",
    "server_cpulist",
    "set-proc-title",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "shutdown-timeout",
    "slave-ignore-maxmemory",
    "slave-lazy-flush",
    "slave-priority",
    "slave-read-only",
    "slave-serve-stale-data",
    "socket-mark-id",
    "supervised",
    "syslog-enabled",
    "syslog-facility",
    "syslog-ident",
    "tcp-backlog",
    "tls-dh-params-file",
    "tls-prefer-server-ciphers",
    "tls-session-cache-size",
    "tls-session-cache-timeout",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Settings, find};

    #[test]
    fn what_changes_nothing_is_passed_over_and_what_promises_something_is_not() {
        for (name, value) in [("hz", "50"), ("RDMA-port", "0"), ("appendonly", "NO"), ("databases", "4")] {
            assert_eq!(judge(name, value), Verdict::PassOver, "{name} {value}");
        }
        for (name, value) in [("appendonly", "yes"), ("rdma-port", "1"), ("databases", "17")] {
            assert!(matches!(judge(name, value), Verdict::Refuse(_)), "{name} {value}");
        }
        assert_eq!(judge("daemonize", "yes"), Verdict::Warn(FOREGROUND));
        assert_eq!(judge("daemonize", "no"), Verdict::PassOver);
        assert_eq!(judge("maxmemmory", "1gb"), Verdict::Unknown);
    }

    #[test]
    fn names_are_listed_once() {
        let mut names: Vec<_> =
            PROMISES.iter().map(|promise| promise.0).chain(TUNING.iter().copied()).collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all);
    }

    /// Otherwise a wrong value would be ignored instead of being reported.
    #[test]
    fn nothing_that_can_be_set_is_passed_over() {
        for name in TUNING {
            let Some(directive) = find(name) else { continue };
            let taken = |value: &&&str| (directive.parse)(&mut Settings::default(), value).is_ok();
            let values = ["0", "1", "7", "10", "100", "yes", "no", "1mb", "a"];
            assert!(
                values.iter().filter(taken).count() <= 1,
                "{name} has a meaning here: take it out of the list"
            );
        }
    }
}
