//! Adds whitespace to stored text.

use crate::text::scalar_len;

/// The whitespace that `JSON.GET` adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Format<'a> {
    /// For each level, at the start of a line.
    pub indent: &'a [u8],
    /// At the end of a line.
    pub newline: &'a [u8],
    /// Between a name and its value.
    pub space: &'a [u8],
}

impl Format<'_> {
    /// Formats stored text; `None` if the result has over `limit` bytes.
    pub fn apply(self, text: Vec<u8>, limit: usize) -> Option<Vec<u8>> {
        if self == Self::default() {
            return Some(text);
        }
        let mut len = 0;
        self.each_piece(&text, |piece, times| len += piece.len() * times);
        let mut out = (len <= limit).then(|| Vec::with_capacity(len))?;
        self.each_piece(&text, |piece, times| (0..times).for_each(|_| out.extend_from_slice(piece)));
        Some(out)
    }

    fn each_piece(self, mut text: &[u8], mut emit: impl FnMut(&[u8], usize)) {
        let (mut depth, mut begins_line) = (0, false);
        while !text.is_empty() {
            let token;
            (token, text) = text.split_at(match text {
                [b'[' | b'{', b']' | b'}', ..] => 2,
                [b'[' | b'{' | b']' | b'}' | b',' | b':', ..] => 1,
                _ => scalar_len(text),
            });
            let (opens, closes) = (matches!(token, b"[" | b"{"), matches!(token, b"]" | b"}"));
            depth -= usize::from(closes);
            if begins_line || closes {
                emit(self.newline, 1);
                emit(self.indent, depth);
            }
            emit(token, 1);
            emit(self.space, (token == b":").into());
            (depth, begins_line) = (depth + usize::from(opens), opens || token == b",");
        }
    }
}
