//! The size and the preview of attached pictures. Each is a MIMI extension, which other clients ignore.

use minicbor::bytes::ByteSlice;

use super::header::{extension, set_extension};
use crate::{content::Content, limits::MAX_PREVIEW_BYTES};

/// Raster formats only, so that an app can show a preview without checking its type.
pub(crate) const PREVIEW_TYPES: [&str; 4] = ["image/jpeg", "image/png", "image/webp", "image/gif"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout<'a> {
    pub(crate) width: u32,
    pub(crate) height: u32,
    pub(crate) preview_type: &'a str,
    pub(crate) preview: &'a [u8],
}

fn name(hash: &str) -> String {
    format!("concordat.picture.{hash}")
}

impl<'a> Layout<'a> {
    pub(crate) fn is_valid(&self) -> bool {
        let has_type = if self.preview.is_empty() {
            self.preview_type.is_empty()
        } else {
            PREVIEW_TYPES.contains(&self.preview_type)
        };
        has_type
            && self.preview.len() <= MAX_PREVIEW_BYTES
            && [self.width, self.height].iter().all(|side| (1..=65_535).contains(side))
    }

    /// Of the attachment with this hash, unless the sender has written something invalid.
    pub(crate) fn of(content: &'a Content, hash: &str) -> Option<Self> {
        let (width, height, preview_type, preview): (_, _, _, &ByteSlice) =
            minicbor::decode(extension(content, &name(hash))?).ok()?;
        Some(Layout { width, height, preview_type, preview }).filter(Self::is_valid)
    }

    pub(crate) fn add_to(self, content: &mut Content, hash: &str) {
        set_extension(
            content,
            &name(hash),
            (self.width, self.height, self.preview_type, <&ByteSlice>::from(self.preview)),
        );
    }
}

/// An edit repeats the layouts, because readers erase the version that it replaces.
pub(crate) fn copy(from: &Content, edit: &mut Content) {
    for hash in
        super::Shown::of(&edit.part).unwrap_or_default().files.into_iter().map(|file| hex::encode(file.hash))
    {
        Layout::of(from, &hash).into_iter().for_each(|layout| layout.add_to(edit, &hash));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Part;

    #[test]
    fn a_reader_ignores_a_layout_that_no_honest_sender_writes() {
        let good = Layout { width: 4, height: 3, preview_type: "image/png", preview: b"small" };
        let (svg, large) = (
            Layout { preview_type: "image/svg+xml", ..good },
            Layout { preview: &[0; MAX_PREVIEW_BYTES + 1], ..good },
        );
        for sent in [good, svg, large, Layout { height: 0, ..good }, Layout { width: u32::MAX, ..good }] {
            let group = crate::model::AnyGroupId::Logged(group_log::GroupId::new("group").unwrap());
            let mut content = Content::new([0; 16], b"ann", &group, Part::text(Part::RENDER, ""));
            sent.add_to(&mut content, "00");
            assert_eq!(
                Layout::of(&Content::decode(&content.encode()).unwrap(), "00"),
                (sent == good).then_some(good)
            );
        }
    }
}
