//! Which part of a file a request is about.

use std::ops::Range;

use super::refusal::Refusal;

/// The bytes that a `Range` header asks for (RFC 9110 section 14). `None` for all of the file: without the header, and for one that is
/// malformed or has several ranges, which a server may ignore.
pub(super) fn to_read(header: Option<&str>, size: u64) -> Result<Option<Range<u64>>, Refusal> {
    let parsed = header.and_then(|header| {
        let (unit, range) = header.split_once('=')?;
        match range.trim().split_once('-').filter(|_| unit.eq_ignore_ascii_case("bytes"))? {
            ("", length) => Some(size.saturating_sub(number(length)?)..size),
            (first, "") => Some(number(first)?..size),
            (first, last) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then(|| first..size.min(last.saturating_add(1)))
            }
        }
    });
    match parsed {
        Some(range) if range.is_empty() => Err(Refusal::new(
            416,
            "MALFORMED",
            format_args!("the range is outside the file, which has {size} bytes"),
        )),
        range => Ok(range),
    }
}

fn number(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// What the query of an upload says.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Put {
    pub is_renewal: bool,
    /// Of the whole file.
    pub size: u64,
    /// Where the body begins. If it is set, the store keeps an incomplete file for a while.
    pub offset: Option<u64>,
}

impl Put {
    pub(super) fn parse(query: &str, body_bytes: u64) -> Result<Self, Refusal> {
        let value = |name: &str| {
            let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
        };
        let is_renewal = value("renew") == Some("");
        if value("size").is_none() && value("offset").is_none() {
            return Ok(Self { is_renewal, size: body_bytes, offset: None });
        }
        match value("size").and_then(number).zip(value("offset").map_or(Some(0), number)) {
            Some((size, offset)) if offset.checked_add(body_bytes).is_some_and(|end| end <= size) => {
                Ok(Self { is_renewal, size, offset: Some(offset) })
            }
            _ => Err(Refusal::malformed(
                "`size` is that of the whole file, and the body has to fit between `offset` and that",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_to_the_file_ignored_or_refused() {
        let read = |header| to_read(Some(header), 10).map_err(|refusal| refusal.0.status);
        let huge = format!("bytes=1-{}", u64::MAX);
        for (header, range) in [
            ("bytes=0-0", 0..1),
            ("Bytes=3-", 3..10),
            ("bytes=-3", 7..10),
            ("bytes=-30", 0..10),
            (&huge, 1..10),
        ] {
            assert_eq!(read(header), Ok(Some(range)), "{header}");
        }
        for header in ["", "bytes=-", "bytes=5-4", "bytes=0-1,3-4", "lines=1-2", "bytes=+1-2", "bytes=a-"] {
            assert_eq!(read(header), Ok(None), "{header}");
        }
        for header in ["bytes=10-", "bytes=11-12", "bytes=-0"] {
            assert_eq!(read(header), Err(416), "{header}");
        }
    }

    #[test]
    fn the_body_of_an_upload_lies_inside_its_file() {
        let parse = |query| Put::parse(query, 4).ok().map(|put| (put.is_renewal, put.size, put.offset));
        assert_eq!(
            [parse(""), parse("renew"), parse("renew=")],
            [false, true, true].map(|renew| Some((renew, 4, None)))
        );
        assert_eq!(parse("size=9"), Some((false, 9, Some(0))));
        assert_eq!(parse("offset=5&renew&size=9"), Some((true, 9, Some(5))));
        let huge = format!("size=9&offset={}", u64::MAX);
        for query in ["size=3", "size=9&offset=6", "offset=0", "size=x", "size=9&offset=", &huge] {
            assert_eq!(parse(query), None, "{query}");
        }
    }
}
