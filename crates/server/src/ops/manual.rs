//! The descriptions of the settings, for the console and for the generated configuration file.
//!
//! Their one source is the tables of `docs/settings.md`. A test requires a row for each declared setting.

use std::sync::LazyLock;

use crate::config::{Directive, find};

const PAGE: &str = include_str!("../../../../docs/settings.md");

/// The description of every setting that has one value only.
pub const FIXED: &str =
    "Accepted for compatibility with Redis; the node always behaves as if it had this value";

/// A setting has one of these units if its description begins with it.
const UNITS: [&str; 5] = ["bytes", "microseconds", "milliseconds", "seconds", "minutes"];

/// The description of a setting, as plain text.
#[derive(Debug)]
pub struct Entry {
    /// The setting.
    pub directive: &'static Directive,
    /// The heading under which it is listed.
    pub section: &'static str,
    /// The values that it takes; empty for any text.
    pub range: String,
    /// What it does.
    pub meaning: String,
}

impl Entry {
    /// The unit of its value, if it is a size or a duration.
    pub fn unit(&self) -> Option<&'static str> {
        let first_word = self.meaning.split(' ').next()?;
        let named = UNITS.into_iter().find(|unit| unit.eq_ignore_ascii_case(first_word));
        named.or(self.range.contains("iB").then_some("bytes"))
    }
}

/// The settings that can have another value, in the order of the page.
pub fn entries() -> &'static [Entry] {
    static ENTRIES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
        let rows = |section: &'static str| {
            let heading = section.lines().next().unwrap_or_default();
            section.lines().filter_map(move |line| row(heading, line))
        };
        PAGE.split("\n## ").flat_map(rows).collect()
    });
    &ENTRIES
}

/// The description of a setting, unless it has one value only.
pub fn entry(name: &str) -> Option<&'static Entry> {
    entries().iter().find(|entry| entry.directive.name == name)
}

fn row(section: &'static str, line: &str) -> Option<Entry> {
    let cells: Vec<&str> = line.strip_prefix('|')?.split('|').map(str::trim).collect();
    let [name, _, _, _, range, meaning, _] = cells[..] else { return None };
    let directive = find(name.trim_matches('`'))?;
    Some(Entry { directive, section, range: plain(range), meaning: capitalised(&plain(meaning)) })
}

/// Text without the marks of Markdown.
fn plain(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, (label, after))) =
        rest.split_once('[').and_then(|(before, link)| Some((before, link.split_once("](")?)))
    {
        plain.extend([before, label]);
        rest = after.split_once(')').map_or("", |(_, rest)| rest);
    }
    plain.push_str(rest);
    plain.replace('`', "")
}

fn capitalised(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::directives::DIRECTIVES;

    #[test]
    fn each_setting_is_described_unless_it_is_fixed() {
        for directive in DIRECTIVES {
            assert_eq!(entry(directive.name).is_none(), directive.is_fixed(), "{}", directive.name);
        }
    }

    #[test]
    fn text_loses_the_marks_of_markdown() {
        assert_eq!(plain("a [server `b`](c.md#d) and [e](f)."), "a server b and e.");
        assert_eq!(plain("one [ alone"), "one [ alone");
    }
}
