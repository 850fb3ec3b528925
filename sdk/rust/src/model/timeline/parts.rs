//! The nested parts of a message, flattened into what a messenger shows: text and attachments.

use crate::content::{Body, External, Part, Semantics};

/// What there is to show of a message.
#[derive(Default)]
pub(crate) struct Shown {
    /// The parts that are plain text or Markdown.
    pub(crate) texts: Vec<String>,
    pub(crate) files: Vec<External>,
    /// The media type and the bytes of the first inline part. A plain message has an empty media type.
    pub(crate) inline: Option<(String, Vec<u8>)>,
}

impl Shown {
    pub(crate) fn plain(body: &[u8]) -> Shown {
        Shown {
            texts: vec![String::from_utf8_lossy(body).into()],
            files: Vec::new(),
            inline: Some((String::new(), body.into())),
        }
    }

    /// `None` for a single unit with a part that is neither text nor a file: a reader shows all of a unit or nothing.
    pub(crate) fn of(part: &Part) -> Option<Shown> {
        Some(match &part.body {
            Body::Null => Shown::default(),
            Body::Single { content_type, content } => {
                let texts = is_text(content_type)
                    .then(|| String::from_utf8_lossy(content).into())
                    .into_iter()
                    .collect();
                Shown { texts, files: Vec::new(), inline: Some((content_type.clone(), content.clone())) }
            }
            Body::External(file) => Shown { files: vec![(**file).clone()], ..Shown::default() },
            // The sender's first choice among those that need no other renderer.
            Body::Multi { semantics: Semantics::ChooseOne, parts } => parts
                .iter()
                .filter_map(Shown::of)
                .min_by_key(|shown| (shown.texts.is_empty(), shown.files.is_empty()))?,
            Body::Multi { semantics: Semantics::SingleUnit, .. } if !is_understood(part) => return None,
            Body::Multi { parts, .. } => parts.iter().filter_map(Shown::of).reduce(|mut all, shown| {
                all.texts.extend(shown.texts);
                all.files.extend(shown.files);
                Shown { inline: all.inline.or(shown.inline), ..all }
            })?,
        })
    }

    pub(crate) fn text(&self) -> String {
        self.texts.join("\n")
    }
}

fn is_understood(part: &Part) -> bool {
    match &part.body {
        Body::Null | Body::External(_) => true,
        Body::Single { content_type, .. } => is_text(content_type),
        Body::Multi { semantics: Semantics::ChooseOne, parts } => parts.iter().any(is_understood),
        Body::Multi { parts, .. } => parts.iter().all(is_understood),
    }
}

/// The draft allows showing Markdown as plain text. HTML is not text.
fn is_text(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    ["text/plain", "text/markdown"].iter().any(|known| essence.eq_ignore_ascii_case(known))
}

/// The part for text and files. `None` if there is neither.
pub(crate) fn compose(text: &str, files: Vec<External>) -> Option<Part> {
    let text = (!text.is_empty()).then(|| Part::text(Part::RENDER, text));
    let files = files.into_iter().map(|file| Part::new(Part::ATTACHMENT, Body::External(Box::new(file))));
    let mut parts: Vec<_> = text.into_iter().chain(files).collect();
    if parts.len() < 2 {
        return parts.pop();
    }
    Some(Part::new(Part::RENDER, Body::Multi { semantics: Semantics::ProcessAll, parts }))
}
