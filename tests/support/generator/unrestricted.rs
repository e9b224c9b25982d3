//! Commands whose replies two servers need not agree on: with deadlines that pass at once, random choices, ids from the
//! clock, or names that only recent servers know. Streams with ids from the clock have the keys `i`.

use super::{Command, DENSE_IDS, DENSE_MEMBERS, Generator};

/// The elements of a [large value](Generator::large_value).
const LARGE: usize = 40;

impl Generator {
    /// Any command on data. `now` is the time in Unix milliseconds.
    pub(crate) fn unrestricted(&mut self, now: u64) -> Command {
        match self.rng.usize(..23) {
            0 | 1 => self.expiring_key(now),
            2..5 => self.expiring_fields(now),
            5 => self.hash(),
            6 => self.other_string(),
            7 => self.other_key_command(),
            8 | 9 => self.other_stream_command(),
            20.. => self.on_extension(),
            _ => self.command(),
        }
    }

    /// Sets the payload of later `RESTORE` commands: a reply to `DUMP`.
    pub(crate) fn remember_dump(&mut self, payload: Vec<u8>) {
        self.dump = payload;
    }

    /// Commands that give a key a value of more than a kilobyte, with the members and ids that a
    /// [dense](Generator::dense) generator names. Hashes get deadlines of fields, and streams a group with pending entries.
    pub(crate) fn large_value(&mut self) -> Vec<Command> {
        let prefix = self.one(&["s", "l", "t", "z", "h", "h", "m", "m"]);
        let key = format!("{prefix}{}", self.key_number());
        let on_key = |name: &str| Command::new(name).arg(&*key);
        let member = |n: usize| if n < DENSE_MEMBERS { format!("m{n}") } else { format!("{n:->30}") };
        let members = (0..LARGE).map(member);
        let mut commands = vec![on_key("DEL")];
        match prefix {
            "s" => commands.push(on_key("SET").arg("long ".repeat(500))),
            "l" => commands.push(on_key("RPUSH").args(members.chain((0..DENSE_MEMBERS).map(member)))),
            "t" => commands.push(on_key("SADD").args(members)),
            "z" => {
                let scored = members.enumerate().flat_map(|(n, member)| [(n * 7).to_string(), member]);
                commands.push(on_key("ZADD").args(scored));
            }
            "h" => {
                commands.push(on_key("HSET").args(members.flat_map(|field| [field, "1".into()])));
                let dated = on_key("HEXPIRE").number(1_000).arg("FIELDS").number(DENSE_MEMBERS - 2);
                commands.push(dated.args((2..DENSE_MEMBERS).map(member)));
            }
            _ => {
                self.time += DENSE_IDS;
                let ids = (self.time + 1 - DENSE_IDS..=self.time).flat_map(|ms| [(ms, 0), (ms, 1)]);
                let add = |(ms, seq)| {
                    on_key("XADD").arg(format!("{ms}-{seq}")).arg("name").arg("entry ".repeat(15))
                };
                commands.extend(ids.map(add));
                commands.push(Command::new("XGROUP CREATE").arg(&*key).option("g 0"));
                for consumer in ["ann", "bob"] {
                    let read = Command::new("XREADGROUP GROUP g").arg(consumer).option("COUNT 4 STREAMS");
                    commands.push(read.arg(&*key).arg(">"));
                }
            }
        }
        if self.chance(3) {
            commands.push(on_key("EXPIRE").number(1_000));
        }
        commands
    }

    /// Milliseconds: about a round trip, about a failover, or longer than a run.
    fn ttl(&mut self) -> u64 {
        let most = [10, 100, 500, 3_000, 1_000_000][self.rng.usize(..5)];
        self.rng.u64(1..=most)
    }

    /// An option such as `PX 20`.
    fn expiry(&mut self, now: u64) -> String {
        let ttl = self.ttl();
        match self.rng.usize(..6) {
            0 => format!("EX {}", ttl.div_ceil(1_000)),
            1 => format!("PXAT {}", now + ttl),
            _ => format!("PX {ttl}"),
        }
    }

    /// One of the four forms of `EXPIRE`, or with the prefix `H` of `HEXPIRE`, up to its condition.
    fn expire(&mut self, prefix: &str, key: String, now: u64) -> Command {
        let ttl = self.ttl();
        let (name, time) = match self.rng.usize(..6) {
            0 => ("EXPIRE", ttl.div_ceil(1_000)),
            1 => ("EXPIREAT", (now + ttl) / 1_000),
            2 => ("PEXPIREAT", now + ttl),
            _ => ("PEXPIRE", ttl),
        };
        let command = Command::new(&format!("{prefix}{name}")).arg(key).number(time);
        command.option(self.one(&["", "", "", "", "NX", "XX", "GT", "LT"]))
    }

    fn expiring_key(&mut self, now: u64) -> Command {
        let (key, expiry) = (self.key('s'), self.expiry(now));
        match self.rng.usize(..10) {
            0 => Command::new("SET").arg(key).arg(self.value()).option(&expiry),
            1 => Command::new("PSETEX").arg(key).number(self.ttl()).arg(self.value()),
            2 => Command::new("GETEX").arg(key).option(&expiry),
            3 => Command::new("INCREX")
                .arg(key)
                .option(self.one(&["", "BYINT 3", "BYFLOAT 0.5"]))
                .option(&expiry),
            4 => {
                let keys = self.keys('s');
                let mut command = Command::new("MSETEX").number(keys.len());
                for key in keys {
                    command = command.arg(key).arg(self.value());
                }
                command.option(self.one(&["", "", "NX", "XX"])).option(&expiry)
            }
            _ => {
                let key = self.any_key();
                self.expire("", key, now)
            }
        }
    }

    fn expiring_fields(&mut self, now: u64) -> Command {
        let (key, expiry) = (self.key('h'), self.expiry(now));
        let fields: Vec<_> = (0..self.rng.usize(1..4)).map(|_| self.member()).collect();
        let command = match self.rng.usize(..10) {
            0 | 1 => {
                let command = Command::new("HSETEX").arg(key).option(self.one(&["", "", "FNX", "FXX"]));
                let command = command.option(self.one(&[&expiry, &expiry, "KEEPTTL", ""]));
                let command = command.arg("FIELDS").number(fields.len());
                return command.args(fields.into_iter().flat_map(|field| [field, self.member()]));
            }
            2 => Command::new("HGETEX").arg(key).option(self.one(&[&expiry, &expiry, "PERSIST"])),
            3 => Command::new("HGETDEL").arg(key),
            4 => Command::new("HPERSIST").arg(key),
            5 => Command::new(self.one(&["HTTL", "HPTTL", "HEXPIRETIME", "HPEXPIRETIME"])).arg(key),
            _ => self.expire("H", key, now),
        };
        command.arg("FIELDS").number(fields.len()).args(fields)
    }

    fn other_string(&mut self) -> Command {
        let key = self.key('s');
        match self.rng.usize(..5) {
            0 => Command::new("DELEX").arg(key).arg(self.one(&["IFEQ", "IFNE"])).arg(self.member()),
            1 => Command::new("DELIFEQ").arg(key).arg(self.member()),
            2 => Command::new("DIGEST").arg(key),
            3 => Command::new("BITFIELD_RO").arg(key).option("GET u8 3"),
            _ => {
                Command::new("BITOP").arg(self.one(&["DIFF", "ONE"])).arg(key).arg("s0").args(self.keys('s'))
            }
        }
    }

    fn other_key_command(&mut self) -> Command {
        let key = self.any_key();
        match self.rng.usize(..10) {
            0 | 1 => Command::new("DUMP").arg(key),
            2 | 3 => {
                let ttl = if self.chance(2) { 0 } else { self.ttl() };
                let command = Command::new(self.one(&["RESTORE", "RESTORE", "RESTORE-ASKING"])).arg(key);
                command.number(ttl).arg(self.dump.clone()).option(self.one(&["", "REPLACE", "REPLACE"]))
            }
            4 => Command::new("MOVE").arg(key).number(self.rng.u8(..2)),
            5 => Command::new("COPY")
                .arg(key)
                .arg(self.any_key())
                .arg("DB")
                .number(self.rng.u8(..2))
                .arg("REPLACE"),
            6 => Command::new("SORT").arg(self.key('l')).option("ALPHA STORE").arg(key),
            7 => Command::new("SPOP").arg(self.key('t')).option(self.one(&["", "3"])),
            8 => {
                Command::new(self.one(&["OBJECT FREQ", "OBJECT IDLETIME", "OBJECT REFCOUNT", "MEMORY USAGE"]))
                    .arg(key)
            }
            _ => Command::new("RANDOMKEY"),
        }
    }

    fn other_stream_command(&mut self) -> Command {
        let (key, timed) = (self.key('m'), self.key('i'));
        let references = self.one(&["", "KEEPREF", "DELREF", "ACKED"]);
        let command = match self.rng.usize(..12) {
            0 | 1 => Command::new("XDELEX").arg(key).option(references),
            2 | 3 => Command::new("XACKDEL").arg(key).arg(self.group()).option(references),
            4 | 5 => {
                Command::new("XNACK").arg(key).arg(self.group()).arg(self.one(&["SILENT", "FAIL", "FATAL"]))
            }
            6 => {
                return Command::new("XTRIM")
                    .arg(key)
                    .arg("MAXLEN")
                    .number(self.rng.u8(..12))
                    .option(references);
            }
            7 => {
                let command = Command::new("XREADGROUP GROUP").arg(self.group()).arg(self.consumer());
                return command.option("COUNT 3 CLAIM").number(self.ttl()).arg("STREAMS").arg(key).arg(">");
            }
            8 => {
                return Command::new("XCFGSET")
                    .arg(timed)
                    .option(self.one(&["IDMP-DURATION 1", "IDMP-MAXSIZE 2"]));
            }
            9 => return Command::new("XIDMPRECORD").arg(key).arg("p").arg(self.member()).arg(self.id()),
            _ => {
                let command = Command::new("XADD").arg(timed).option(self.one(&[
                    "",
                    "IDMP p a",
                    "IDMP p b",
                    "IDMPAUTO q",
                ]));
                return command.option("MAXLEN 20 * name").arg(self.value());
            }
        };
        let ids = self.ids();
        command.arg("IDS").number(ids.len()).args(ids)
    }
}
