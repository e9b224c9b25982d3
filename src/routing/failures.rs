//! Errors of the commands that run with a script, for INFO's counters.
//!
//! A script may restart, so its errors are counted only when it has finished. An error that the script passes on as its own
//! reply is counted with that reply, and not a second time for the command.

use super::Router;
use crate::commands::Command;

/// Different errors whose texts are kept. Of further ones only the code is kept, and commands have few codes.
const FAILURES_LIMIT: usize = 128;

/// Bytes of an error that are kept.
const TEXT_BYTES: usize = 256;

/// How an error counts in the statistics of its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    command: u16,
    was_run: bool,
}

impl Outcome {
    pub(super) fn failed(command: &Command) -> Self {
        Self { command: command.number, was_run: true }
    }

    pub(super) fn refused(command: &Command) -> Self {
        Self { command: command.number, was_run: false }
    }
}

/// The errors of one run.
#[derive(Debug, Default)]
pub(super) struct Failures(Vec<Failure>);

#[derive(Debug)]
struct Failure {
    outcome: Option<Outcome>,
    /// The beginning of the error reply.
    text: Vec<u8>,
    count: u64,
    /// How many of them became the reply of a script.
    passed_on: u64,
}

impl Failures {
    /// Notes an error reply.
    pub(super) fn add(&mut self, outcome: Option<Outcome>, reply: &[u8]) {
        let mut text = reply[..reply.len().min(TEXT_BYTES)].trim_ascii_end();
        if self.0.len() >= FAILURES_LIMIT {
            text = text.split_inclusive(|byte| *byte == b' ').next().unwrap_or(text);
        }
        match self.0.iter_mut().find(|known| known.outcome == outcome && known.text == text) {
            Some(known) => known.count += 1,
            None => self.0.push(Failure { outcome, text: text.to_vec(), count: 1, passed_on: 0 }),
        }
    }

    /// Notes the reply of a script, which may repeat the error of one of its commands.
    pub(super) fn end_script(&mut self, reply: &[u8]) {
        let is_cause =
            |failure: &&mut Failure| failure.passed_on < failure.count && reply.starts_with(&failure.text);
        if let Some(cause) = self.0.iter_mut().rev().find(is_cause) {
            cause.passed_on += 1;
        }
    }
}

impl Router {
    /// Counts the errors of a run that has finished.
    pub(super) fn count_failures(&self, failures: Failures) {
        for Failure { outcome, text, count, passed_on } in failures.0 {
            (passed_on..count).for_each(|_| self.note_error(None, &text));
            match outcome {
                Some(Outcome { command, was_run: true }) => (0..count).for_each(|_| self.tally.fail(command)),
                Some(Outcome { command, was_run: false }) => {
                    (0..count).for_each(|_| self.tally.refuse(command))
                }
                None => {}
            }
        }
    }
}
