//! Copies large values in parts: each step sends some elements, and commands may change the value between two steps.
//!
//! Until all parts were sent, the copy has only some of the elements. Effects that name the elements which they change
//! go to the copy, whether it has these elements yet or not: elements that are sent later replace what such an effect
//! has left. Effects that depend on other elements would have another result there. They spoil the copy, and the value
//! is sent anew.

use crate::store::{
    objects::{list::ListRef, stream::StreamId},
    value::{Object, Value},
};

/// Collections that take at least this many bytes are copied in parts.
const LARGE: usize = 64 << 10;

/// Strings of at least this many bytes are copied in parts.
const LONG: usize = 1 << 20;

/// A value that was spoiled this often is sent as a whole: otherwise a busy one might never be complete.
const PATIENCE: u8 = 3;

/// Effects on sets, hashes and sorted sets that name the elements which they change. Effects that depend on scores are
/// not among them: members that were not sent yet may have other scores in the copy.
const ON_ELEMENTS: [&[u8]; 11] = [
    b"SADD",
    b"SREM",
    b"HSET",
    b"HMSET",
    b"HSETNX",
    b"HDEL",
    b"HINCRBY",
    b"HPEXPIREAT",
    b"HPERSIST",
    b"ZADD",
    b"ZREM",
];

/// Effects on streams that do not change entries which were sent, or change only what is sent after all entries.
const ON_STREAMS: [&[u8]; 11] = [
    b"XADD",
    b"XTRIM",
    b"XGROUP",
    b"XACK",
    b"XCLAIM",
    b"stream.consumer",
    b"stream.pending",
    b"stream.released",
    b"stream.idmp",
    b"stream.idmp.record",
    b"stream.idmp.expire",
];

/// Effects on strings that leave a string right whose later bytes were not sent yet: these bytes are overwritten.
const ON_STRINGS: [&[u8]; 3] = [b"APPEND", b"SETRANGE", b"SETBIT"];

/// How much of a value was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// Of a set, a hash or a sorted set: the elements whose hashes are below this one.
    Below(u32),
    /// Of a list: the first elements, from the head on.
    Head {
        /// Elements that were sent.
        sent: usize,
        /// Elements that were not.
        left: usize,
    },
    /// Of a stream: the entries before this one.
    Before(StreamId),
    /// Of a string: this many of the first bytes.
    Bytes(usize),
}

impl Sent {
    /// Nothing was sent of this value.
    fn nothing(value: Value<'_>) -> Self {
        match value {
            Value::Big(Object::Stream(_)) => Self::Before(StreamId::MIN),
            Value::Shared(_) => Self::Bytes(0),
            value => match ListRef::of(value) {
                Some(list) => Self::Head { sent: 0, left: list.len() },
                None => Self::Below(0),
            },
        }
    }
}

/// A value that is copied in parts.
#[derive(Debug)]
pub struct Part {
    /// Its database.
    pub db: u8,
    /// Its key.
    pub key: Box<[u8]>,
    /// What was sent of it.
    pub sent: Sent,
    /// Whether the copy of the value is wrong, so that the value must be sent anew.
    pub is_spoiled: bool,
    /// How often the value was spoiled.
    spoiled: u8,
}

impl Part {
    /// Begins to copy a value in parts; `None` if it is too small for that.
    pub fn begin(db: u8, key: &[u8], value: Value<'_>) -> Option<Self> {
        let sent = Sent::nothing(value);
        is_large(value).then(|| Self { db, key: key.into(), sent, is_spoiled: false, spoiled: 0 })
    }

    /// A part that is to begin anew, for a value of which the copy has nothing that is right.
    pub fn spoiled(db: u8, key: Box<[u8]>) -> Self {
        Self { db, key, sent: Sent::Below(0), is_spoiled: true, spoiled: 0 }
    }

    /// Begins anew with the value that the key has now. Returns `false` if that is to be sent as a whole.
    pub fn begin_anew(&mut self, value: Value<'_>) -> bool {
        (self.sent, self.is_spoiled) = (Sent::nothing(value), false);
        self.spoiled += 1;
        self.spoiled < PATIENCE && is_large(value)
    }

    /// Whether the copy needs an effect on the value. Marks the value as spoiled if the copy cannot follow it.
    pub(super) fn sees<'c>(&mut self, mut effect: impl Iterator<Item = &'c [u8]>) -> bool {
        if self.is_spoiled {
            return false;
        }
        let name = effect.next().unwrap_or_default();
        let is_among = |names: &[&[u8]]| names.iter().any(|one| one.eq_ignore_ascii_case(name));
        // The deadline is sent once more after all elements.
        if is_among(&[b"PEXPIREAT", b"PERSIST"]) {
            return true;
        }
        let sees = match &mut self.sent {
            Sent::Below(_) if is_among(&ON_ELEMENTS) => Some(true),
            Sent::Before(_) if is_among(&[b"XDEL", b"stream.trimmed"]) => Some(true),
            Sent::Before(_) if is_among(&ON_STREAMS) => Some(false),
            Sent::Bytes(_) if is_among(&ON_STRINGS) => Some(true),
            Sent::Head { sent, left } => {
                let mut words = effect.skip(1);
                let is_push = is_among(&[b"LPUSH", b"LPUSHX", b"RPUSH", b"RPUSHX"]);
                let is_pop = is_among(&[b"LPOP", b"RPOP"]);
                let count = if is_push { Some(words.by_ref().count()) } else { count(words.next()) };
                let is_at_head = name.first().is_some_and(|first| first.eq_ignore_ascii_case(&b'L'));
                // Whether the end of the list that is changed belongs to the elements that were sent.
                let is_sent = if is_at_head { *sent > 0 } else { *left == 0 && *sent > 0 };
                let part = if is_sent { sent } else { left };
                let changed = match count {
                    Some(count) if is_push => part.checked_add(count),
                    Some(count) if is_pop => part.checked_sub(count),
                    _ => None,
                };
                changed.map(|len| {
                    *part = len;
                    is_sent
                })
            }
            _ => None,
        };
        self.is_spoiled = sees.is_none();
        sees.unwrap_or(false)
    }
}

/// Whether a value is copied in parts.
pub(super) fn is_large(value: Value<'_>) -> bool {
    match value {
        Value::Big(object) => object.heap_bytes() >= LARGE,
        Value::Shared(bytes) => bytes.len() >= LONG,
        _ => false,
    }
}

/// How many elements a pop removes: one if it names no number.
fn count(word: Option<&[u8]>) -> Option<usize> {
    word.map_or(Some(1), |word| std::str::from_utf8(word).ok()?.parse().ok())
}
