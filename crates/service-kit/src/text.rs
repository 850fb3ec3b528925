//! Text files as people and their tools save them: with a byte-order mark or without, in UTF-8, in UTF-16 as Windows does, with any line
//! ends. Everything that operators and clients hand over in files (certificates, keys, CAs, token keys, tokens, settings) is read here.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use crate::limits::TEXT_FILE_BYTES;

/// The bytes of a file, which must not be longer than `TEXT_FILE_BYTES`.
///
/// # Errors
/// It can not be read, or is too long.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(TEXT_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if u64::try_from(bytes.len()).is_ok_and(|length| length <= TEXT_FILE_BYTES) {
        return Ok(bytes);
    }
    Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it is longer than {TEXT_FILE_BYTES} bytes")))
}

/// What the bytes of a file say, with `\n` at the ends of lines and without byte-order marks.
pub fn decode(bytes: &[u8]) -> String {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Whatever is read here begins with a character of ASCII: the place of the zero tells the order.
        [1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            // Latin-1, as old tools write names into comments: every byte is a character there.
            Err(_) => bytes.iter().map(|byte| char::from(*byte)).collect(),
        },
    };
    // Files that were joined have marks inside, too.
    text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n")
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16_lossy(&units)
}

/// `text` with every PEM block on lines of its own: not indented, and not on the line on which the block before it ends, as in files
/// that were joined without a line end. A reader of PEM would pass over such blocks without a word.
pub fn align_pem(text: &str) -> String {
    let apart = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    apart.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const TEXT: &str = "name = 'Zoë'\nkeep = 1\n";

    /// TEXT as editors save it.
    pub(crate) fn forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        let marked = |mark: &[u8], text: &[u8]| [mark, text].concat();
        vec![
            ("UTF-8", text.into()),
            ("UTF-8 with a mark", marked(b"\xef\xbb\xbf", text.as_bytes())),
            ("UTF-8 with line ends of Windows", text.replace('\n', "\r\n").into()),
            ("UTF-8 with line ends of old Macs", text.replace('\n', "\r").into()),
            ("UTF-16 of Windows", marked(b"\xff\xfe", &little)),
            ("UTF-16, the other order", marked(b"\xfe\xff", &big)),
            ("UTF-16 without a mark", little),
            ("UTF-16, the other order, without a mark", big),
        ]
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        for (form, bytes) in forms(TEXT) {
            assert_eq!(decode(&bytes), TEXT, "{form}");
        }
        assert_eq!(decode(b"name = 'Zo\xeb'\nkeep = 1\n"), TEXT, "Latin-1");
        let twice: Vec<u8> = [&b"\xef\xbb\xbf"[..], TEXT.as_bytes()].concat().repeat(2);
        assert_eq!(decode(&twice), TEXT.repeat(2), "two files that were joined");
        assert_eq!(decode(b""), "");
    }

    #[test]
    fn every_pem_block_begins_a_line_unless_it_is_commented_out() {
        let joined = "  -----BEGIN A-----\n  aa\n  -----END A----------BEGIN B-----\nbb\n-----END B-----\n# -----BEGIN C-----\n";
        let expected = "-----BEGIN A-----\naa\n-----END A-----\n-----BEGIN B-----\nbb\n-----END B-----\n# -----BEGIN C-----\n";
        assert_eq!(align_pem(joined), expected);
    }

    #[test]
    fn a_file_that_is_too_long_is_refused() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        file.as_file().set_len(TEXT_FILE_BYTES)?;
        assert!(read(file.path()).is_ok());
        file.as_file().set_len(TEXT_FILE_BYTES + 1)?;
        let error = read(file.path()).unwrap_err().to_string();
        assert!(error.contains("longer than"), "{error}");
        Ok(())
    }
}
