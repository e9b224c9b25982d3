//! Collects the changes of one command as effects, and checks them against the limits.
//!
//! Effects are applied from the last and deepest location backwards, so none moves the value of a later one.

use std::{collections::BTreeSet, ops::Range};

use ringfort_store::store::extension::Effect;
use rsonpath_syntax::{Segment, Selector};

use crate::{
    Budget, Document, Error, JSON_CHANGES_LIMIT, JSON_DEPTH_LIMIT, Json, Match, Path, Text, Type,
    document::{APPEND, DEL, INSERT, SET, TRIM},
    quote,
    select::Location,
    text::write_container,
};

/// Each removal shifts its siblings. So from this many on, their common ancestor is replaced instead.
const BULK_REMOVAL: usize = 64;

/// The effects of a command may exceed the largest document by this many bytes.
const EFFECT_BYTES_LIMIT: usize = 16 << 20;

/// The changes of one command to one document.
pub struct Plan<'a> {
    budget: Budget<'a>,
    size_limit: usize,
    effects: Vec<(Location, Effect)>,
    effect_bytes: usize,
    /// Bounds on the text that is added and removed.
    added: usize,
    removed: usize,
}

impl<'a> Plan<'a> {
    /// An empty plan for a document that may grow to `size_limit` bytes of text.
    pub fn new(root: Json<'a>, size_limit: usize) -> Self {
        Self {
            budget: Budget::new(root),
            size_limit,
            effects: Vec::new(),
            effect_bytes: 0,
            added: 0,
            removed: 0,
        }
    }

    /// The matches of a path, each once.
    pub fn select(&mut self, path: &Path) -> Result<Vec<Match<'a>>, Error> {
        self.budget.select(path).map(distinct)
    }

    /// The matches of a path that lie within no other match, in the order of the text.
    pub fn outermost(&mut self, path: &Path) -> Result<Vec<Match<'a>>, Error> {
        let mut matches = self.budget.select(path)?;
        matches.sort_unstable_by(|one, other| one.location.cmp(&other.location));
        matches.dedup_by(|later, earlier| later.location.starts_with(&earlier.location));
        Ok(matches)
    }

    /// Replaces a value.
    pub fn replace(&mut self, old: &Match<'_>, new: &Text) -> Result<(), Error> {
        check_depth(old, new.depth)?;
        self.put(old, &new.bytes)
    }

    /// For a path without matches, adds its last name to the objects that the rest matches. Returns whether there are any.
    pub fn create(&mut self, path: &Path, new: &Text) -> Result<bool, Error> {
        let Some((Segment::Child(last), rest)) = path.segments().split_last() else { return Ok(false) };
        let before = self.effects.len();
        for parent in distinct(self.budget.follow(rest, self.budget.root)?) {
            match (last.as_slice(), parent.value.kind()) {
                ([Selector::Name(name)], Type::Object) => {
                    check_depth(&parent, 1 + new.depth)?;
                    self.push(SET, &parent, &quote(name.unquoted()), &[&new.bytes])?;
                }
                ([Selector::Index(_)], Type::Array) => return Err(Error::OutOfBounds),
                _ => {}
            }
        }
        Ok(self.effects.len() > before)
    }

    /// Removes values other than the root. They must be as [`Plan::outermost`] returns them.
    pub fn remove(&mut self, matches: &[Match<'_>]) -> Result<(), Error> {
        if matches.len() < BULK_REMOVAL {
            self.removed += matches.iter().map(|old| old.value.text_len()).sum::<usize>();
            return matches.iter().try_for_each(|old| self.push(DEL, old, b"", &[]));
        }
        let pairs = matches[0].location.iter().zip(&matches[matches.len() - 1].location);
        let mut ancestor = Match { value: self.budget.root, location: Location::new() };
        for (index, _) in pairs.take_while(|(first, last)| first == last) {
            ancestor = ancestor.child(*index as usize).expect("a match has ancestors");
        }
        let mut text = Vec::new();
        write_without(ancestor.value, ancestor.location.len(), matches, &mut text);
        self.put(&ancestor, &text)
    }

    /// Inserts values into an array, before an index.
    pub fn insert(&mut self, array: &Match<'_>, index: usize, new: &[Text]) -> Result<(), Error> {
        new.iter().try_for_each(|text| check_depth(array, 1 + text.depth))?;
        let index = index.to_string();
        let operands: Vec<_> =
            [index.as_bytes()].into_iter().chain(new.iter().map(|text| &text.bytes[..])).collect();
        self.added += new.len();
        self.removed += index.len();
        self.push(INSERT, array, b"", &operands)
    }

    /// Keeps only these elements of an array.
    pub fn trim(&mut self, array: &Match<'_>, kept: Range<usize>) -> Result<(), Error> {
        match kept.len() {
            len if len == array.value.count() => Ok(()),
            0 => self.put(array, b"[]"),
            _ => {
                let [first, last] = [kept.start, kept.end - 1].map(|index| index.to_string());
                self.removed += first.len() + last.len();
                self.push(TRIM, array, b"", &[first.as_bytes(), last.as_bytes()])
            }
        }
    }

    /// Appends a string to a string.
    pub fn append(&mut self, string: &Match<'_>, suffix: &Text) -> Result<(), Error> {
        self.push(APPEND, string, b"", &[&suffix.bytes])
    }

    /// Applies a patch by RFC 7396 to each of these values.
    pub fn merge(&mut self, matches: &[Match<'_>], patch: &Text) -> Result<(), Error> {
        let tree = Document::new(patch.view());
        matches
            .iter()
            .try_for_each(|old| check_depth(old, patch.depth).and_then(|()| self.patch(old, tree.root())))
    }

    /// The effects, in the order in which to apply them.
    pub fn finish(mut self) -> Result<Vec<Effect>, Error> {
        if self.added > self.removed
            && self.budget.root.text_len() + self.added - self.removed > self.size_limit
        {
            return Err(Error::TooLarge);
        }
        self.effects.sort_by(|one, other| other.0.cmp(&one.0));
        Ok(self.effects.into_iter().map(|(_, effect)| effect).collect())
    }

    fn patch(&mut self, old: &Match<'_>, patch: Json<'_>) -> Result<(), Error> {
        if (old.value.kind(), patch.kind()) != (Type::Object, Type::Object) {
            let text = self.without_nulls(patch)?;
            return self.put(old, &text);
        }
        for (name, value) in patch.children() {
            self.budget.charge(name.len())?;
            match (old.value.member(name), value.kind()) {
                (None, Type::Null) => {}
                (None, _) => {
                    let text = self.without_nulls(value)?;
                    self.push(SET, old, name, &[&text])?;
                }
                (Some((index, member)), Type::Null) => {
                    // The later members move.
                    self.budget.charge((old.value.count() - index) / 8)?;
                    self.remove(&[old.with_child(index, member)])?;
                }
                (Some((index, member)), _) => self.patch(&old.with_child(index, member), value)?,
            }
        }
        Ok(())
    }

    /// What a patch makes of a missing value.
    fn without_nulls(&mut self, patch: Json<'_>) -> Result<Vec<u8>, Error> {
        fn write(patch: Json<'_>, out: &mut Vec<u8>) {
            match patch.kind() {
                Type::Object => write_container(
                    out,
                    true,
                    patch.children().filter(|(_, value)| value.kind() != Type::Null),
                    write,
                ),
                _ => patch.write(out),
            }
        }
        let mut text = Vec::new();
        write(patch, &mut text);
        self.budget.charge(patch.text_len() - text.len())?;
        Ok(text)
    }

    fn put(&mut self, old: &Match<'_>, text: &[u8]) -> Result<(), Error> {
        self.removed += old.value.text_len();
        self.push(SET, old, b"", &[text])
    }

    /// Adds an effect on a value, or on its new member if `member` is a name. The operands count as added text.
    fn push(
        &mut self,
        name: &[u8],
        target: &Match<'_>,
        member: &[u8],
        operands: &[&[u8]],
    ) -> Result<(), Error> {
        let (mut path, mut value) = (b"$".to_vec(), self.budget.root);
        let mut add_step =
            |step: &[u8]| [b"[", step, b"]"].into_iter().for_each(|piece| path.extend_from_slice(piece));
        for index in &target.location {
            let (name, child) = value.child(*index as usize).expect("a match lies within its document");
            if name.is_empty() {
                add_step(index.to_string().as_bytes())
            } else {
                add_step(name)
            }
            value = child;
        }
        if !member.is_empty() {
            add_step(member);
            self.added += member.len() + 2;
        }
        let bytes: usize = operands.iter().map(|operand| operand.len()).sum();
        self.added += bytes;
        self.effect_bytes += path.len() + bytes + 16 * operands.len();
        let largest = self.size_limit.max(self.budget.root.text_len());
        if self.effects.len() == JSON_CHANGES_LIMIT || self.effect_bytes > largest + EFFECT_BYTES_LIMIT {
            return Err(Error::TooManyChanges);
        }
        let words = [name.to_vec(), path].into_iter().chain(operands.iter().map(|operand| operand.to_vec()));
        self.effects.push((target.location.clone(), words.collect()));
        Ok(())
    }
}

fn distinct(mut matches: Vec<Match<'_>>) -> Vec<Match<'_>> {
    if !matches.is_sorted_by(|one, next| one.location < next.location) {
        let mut seen = BTreeSet::new();
        matches.retain(|found| seen.insert(found.location.clone()));
    }
    matches
}

fn check_depth(at: &Match<'_>, depth: usize) -> Result<(), Error> {
    if at.location.len() + depth > JSON_DEPTH_LIMIT { Err(Error::TooDeep) } else { Ok(()) }
}

/// Appends a value that lies at `depth`, without these matches within it.
fn write_without(value: Json<'_>, depth: usize, mut matches: &[Match<'_>], out: &mut Vec<u8>) {
    if matches.is_empty() {
        return value.write(out);
    }
    let kept = value.children().zip(0..).filter_map(|((name, child), index)| {
        let within =
            matches.split_off(..matches.iter().take_while(|found| found.location[depth] == index).count())?;
        within.first().is_none_or(|found| found.location.len() > depth + 1).then_some((name, (child, within)))
    });
    write_container(out, value.kind() == Type::Object, kept, |(child, within), out| {
        write_without(child, depth + 1, within, out)
    });
}
