//! Formats client ids and messages for safe display, so that they cannot imitate another member's name or
//! output line.

use std::fmt::Write as _;

use group_log::{ClientId, IdLengthError};
use sha2::{Digest, Sha256};

/// Begins every line of a message but its first.
const CONTINUATION: &str = "\n  | ";

/// Formats a client id for display. Invisible characters are escaped, as in `\u{feff}`, so that different ids
/// look different. An id that is not UTF-8 or contains control characters is shown in hex.
pub fn name(id: &[u8]) -> String {
    let Some(name) = std::str::from_utf8(id).ok().filter(|name| !name.chars().any(char::is_control)) else {
        return hex::encode(id);
    };
    let mut shown = String::new();
    for (at, c) in name.char_indices() {
        let (before, after) = (&name[..at], &name[at + c.len_utf8()..]);
        let is_hidden = match c {
            ' ' => before.is_empty() || after.is_empty(),
            '\\' => after.starts_with("u{"),
            // Persian, Indic scripts and emoji need these. After a Latin letter they only hide.
            _ if is_joiner(c) => before.chars().next_back().is_none_or(|c| c < '\u{600}'),
            _ => is_invisible(c) || c.is_whitespace(),
        };
        push(&mut shown, c, is_hidden);
    }
    shown
}

/// Parses a client id as formatted by [`name`]. Any other text is used as the id unchanged. Hex is not
/// decoded, because it may be a real name.
pub fn parse_name(shown: &str) -> Result<ClientId, IdLengthError> {
    let (mut id, mut rest) = (String::new(), shown);
    while let Some((before, escaped)) = rest.split_once("\\u{") {
        let Some((digits, after)) = escaped.split_once('}') else { break };
        let Some(c) = u32::from_str_radix(digits, 16).ok().and_then(char::from_u32) else { break };
        id.push_str(before);
        id.push(c);
        rest = after;
    }
    id.push_str(rest);
    ClientId::new(if name(id.as_bytes()) == shown { id } else { shown.to_owned() })
}

/// Formats text for a terminal. Control, invisible and bidirectional formatting characters are escaped, and
/// lines after the first are indented and prefixed with a bar.
pub fn for_terminal(text: &[u8]) -> String {
    let mut shown = String::new();
    for c in String::from_utf8_lossy(text).chars() {
        match c {
            '\n' => shown.push_str(CONTINUATION),
            '\t' => shown.push(c),
            _ if c.is_control() => shown.extend(c.escape_default()),
            _ => push(&mut shown, c, is_invisible(c) && !is_joiner(c)),
        }
    }
    shown
}

/// Returns a fingerprint of a signature key for people to compare: the first 16 bytes of its SHA-256, in hex.
pub fn fingerprint(signature_key: &[u8]) -> String {
    hex::encode(&Sha256::digest(signature_key)[..16])
}

fn push(shown: &mut String, c: char, is_escaped: bool) {
    if is_escaped {
        // Writing to a String cannot fail.
        let _ = write!(shown, "{}", c.escape_unicode());
    } else {
        shown.push(c);
    }
}

/// Joiners, variation selectors and emoji tags: they shape the visible character before them.
fn is_joiner(c: char) -> bool {
    matches!(c, '\u{200c}' | '\u{200d}' | '\u{fe00}'..='\u{fe0f}' | '\u{e0020}'..='\u{e007f}' | '\u{e0100}'..='\u{e01ef}')
}

/// Unicode's Default_Ignorable_Code_Point (which has the bidirectional controls), line and paragraph separators, annotation marks and the
/// blank Braille pattern.
fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\u{ad}'
            | '\u{34f}'
            | '\u{61c}'
            | '\u{115f}'..='\u{1160}'
            | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{2800}'
            | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}'
            | '\u{ffa0}'
            | '\u{fff0}'..='\u{fffb}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}'
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_message_controls_the_terminal_or_begins_a_line() {
        let shown = |text: &str| for_terminal(text.as_bytes());
        assert_eq!(shown("a\x1b[2Jb\r\nann: c"), "a\\u{1b}[2Jb\\r\n  | ann: c");
        assert_eq!(shown("a\u{2028}b\u{85}c\u{202e}d\u{2067}"), "a\\u{2028}b\\u{85}c\\u{202e}d\\u{2067}");
        for plain in ["שלום, bob", "👩\u{200d}🚀 ❤\u{fe0f}", "a\tb"] {
            assert_eq!(shown(plain), plain);
        }
    }

    #[test]
    fn ids_that_differ_invisibly_are_shown_differently_and_can_be_typed() {
        let ids = ["ann", "\u{feff}ann", "an\u{200d}n", "ann ", "ann\u{a0}", "\u{202e}nna", "\\u{feff}ann"];
        let shown: std::collections::BTreeSet<_> = ids.iter().map(|id| name(id.as_bytes())).collect();
        assert_eq!(shown.len(), ids.len());
        assert!(shown.iter().all(|name| name.chars().all(|c| c.is_ascii_graphic())), "{shown:?}");
        for id in ids {
            assert_eq!(parse_name(&name(id.as_bytes())).unwrap().as_bytes(), id.as_bytes());
        }
        assert_eq!(parse_name("\\u{61}nn").unwrap().as_bytes(), b"\\u{61}nn");
    }

    #[test]
    fn ordinary_names_stay_as_they_are_and_binary_ids_are_hex() {
        for plain in ["ann", "Ann Lee", "corp\\user", "علی\u{200c}رضا", "Zoë"] {
            assert_eq!(name(plain.as_bytes()), plain);
        }
        assert_eq!(name(b"a\x1b"), "611b");
        assert_eq!(name(&[0xff, 1]), "ff01");
    }
}
