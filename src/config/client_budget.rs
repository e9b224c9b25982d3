//! `maxmemory-clients`: how much memory the buffers of all clients may take together.

use super::value::{Why, size};

/// The value of `maxmemory-clients`, in bytes; 0 means that it is not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientBudget(u64);

impl ClientBudget {
    pub(super) fn parse(&mut self, text: &str) -> Result<(), Why> {
        self.0 = size(text, 0..=i64::MAX)?;
        Ok(())
    }

    pub(super) fn print(self) -> String {
        self.0.to_string()
    }
}
