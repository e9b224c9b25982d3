//! Changes that are too large for one entry of the Raft log, such as a file with thousands of users.
//!
//! The proposer encodes the change and proposes its bytes in [parts](Part), one after the other. The topology collects them,
//! so an upload survives snapshots and elections. With the last part, the state machine applies the whole change at once.
//!
//! There is one upload at a time. Each part names the version that last changed the upload, so the parts of two proposers
//! never mix, and a repeated part is refused.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{
    change::{Change, Refused},
    codec,
    ids::{NodeId, Version},
    topology::DIRECTIVES_LIMIT,
};

/// The bytes of a change that is uploaded. An edit carries the old and the new values.
pub const UPLOAD_LIMIT: usize = 9 << 20;

// A snapshot holds the directives and an upload, and needs room for the nodes and shards.
const _: () = assert!(DIRECTIVES_LIMIT + UPLOAD_LIMIT + (2 << 20) <= codec::RECORD_LIMIT);

/// The parts that have arrived of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The version of the topology that last added a part; 0 before the first upload.
    changed: Version,
    /// The proposer; `None` if no upload is in progress.
    by: Option<NodeId>,
    parts: Vec<Bytes>,
}

/// A piece of an encoded change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The proposer.
    pub(crate) by: NodeId,
    /// The version that last changed the upload.
    pub(crate) based_on: Version,
    /// A first part replaces an unfinished upload.
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    pub(crate) bytes: Bytes,
}

impl Upload {
    /// The version that the next part must be based on.
    pub(crate) fn changed(&self) -> Version {
        self.changed
    }

    pub(crate) fn is_in_progress(&self) -> bool {
        self.by.is_some()
    }

    /// Adds a part. The last one ends the upload.
    pub(crate) fn add(&mut self, part: &Part, version: Version) -> Result<(), Refused> {
        if part.based_on != self.changed || !(part.is_first || self.by == Some(part.by)) {
            return Err(Refused::Stale);
        }
        if self.with(part).map(<[u8]>::len).sum::<usize>() > UPLOAD_LIMIT {
            return Err(Refused::TooLarge);
        }
        if part.is_first || part.is_last {
            self.parts.clear();
        }
        if !part.is_last {
            self.parts.push(part.bytes.clone());
        }
        (self.changed, self.by) = (version, (!part.is_last).then_some(part.by));
        Ok(())
    }

    /// Drops the unfinished upload of a node.
    pub(crate) fn cancel(&mut self, node: NodeId) {
        if self.by == Some(node) {
            (self.by, self.parts) = (None, Vec::new());
        }
    }

    /// The change that a last part completes.
    pub(crate) fn assemble(&self, last: &Part) -> Result<Change, Refused> {
        codec::decode(&Vec::from_iter(self.with(last)).concat()).map_err(|_| Refused::Unfit)
    }

    /// The pieces of the upload that a part belongs to, up to that part.
    fn with<'a>(&'a self, part: &'a Part) -> impl Iterator<Item = &'a [u8]> {
        let earlier = if part.is_first { &[] } else { self.parts.as_slice() };
        earlier.iter().chain([&part.bytes]).map(|bytes| &*bytes.0)
    }
}

/// Shared bytes that are serialized in one piece.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Bytes(pub(crate) Arc<[u8]>);

/// Shows the length only: the bytes may contain passwords.
impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'a> Deserialize<'a> for Bytes {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl de::Visitor<'_> for Visitor {
            type Value = Bytes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
                Ok(Bytes(bytes.into()))
            }
        }

        from.deserialize_byte_buf(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: NodeId = NodeId([1; 20]);
    const BOB: NodeId = NodeId([2; 20]);

    fn part(by: NodeId, based_on: u64, is_first: bool, is_last: bool, bytes: &[u8]) -> Part {
        Part { by, based_on: Version(based_on), is_first, is_last, bytes: Bytes(bytes.into()) }
    }

    #[test]
    fn the_parts_of_two_proposers_never_mix() {
        let bytes = codec::encode(&Change::Remove(BOB));
        let mut upload = Upload::default();
        upload.add(&part(ANN, 0, true, false, b"other"), Version(5)).unwrap();
        assert_eq!(upload.add(&part(BOB, 0, true, false, &bytes[..3]), Version(6)), Err(Refused::Stale));
        upload.add(&part(BOB, 5, true, false, &bytes[..3]), Version(6)).unwrap();
        assert_eq!(upload.add(&part(ANN, 5, false, true, b"other"), Version(7)), Err(Refused::Stale));
        let mut upload: Upload = codec::decode(&codec::encode(&upload)).unwrap();
        let last = part(BOB, 6, false, true, &bytes[3..]);
        assert_eq!(upload.assemble(&last), Ok(Change::Remove(BOB)));
        upload.add(&last, Version(7)).unwrap();
        assert!(!upload.is_in_progress() && upload.parts.is_empty());
        assert_eq!(upload.add(&last, Version(8)), Err(Refused::Stale));
    }

    #[test]
    fn an_upload_is_bounded_and_can_be_cancelled() {
        let mut upload = Upload::default();
        upload.add(&part(ANN, 0, true, false, &vec![0; UPLOAD_LIMIT]), Version(1)).unwrap();
        let next = part(ANN, 1, false, true, b"x");
        assert_eq!(upload.add(&next, Version(2)), Err(Refused::TooLarge));
        upload.cancel(ANN);
        assert_eq!(upload.add(&next, Version(2)), Err(Refused::Stale));
    }
}
