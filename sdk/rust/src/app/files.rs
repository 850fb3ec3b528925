//! Posts whose files wait in the outbox with them, and go to the gateway's store.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{App, Attachment, EncryptedFile, Error, ErrorReason, Group, Picture, Post, attachments::check};
use crate::{
    MessageId,
    content::Content,
    limits::{MAX_PREVIEW_BYTES, MAX_QUEUED_FILE_BYTES},
    model::timeline::{
        Kind, Message,
        pictures::{Layout, PREVIEW_TYPES},
    },
    runtime::block,
    store::uploads,
};

/// A file for [`Group::post_files`].
#[derive(Clone)]
#[non_exhaustive]
pub struct NewFile {
    /// Up to [`MAX_ATTACHMENT_BYTES`](crate::limits::MAX_ATTACHMENT_BYTES).
    pub data: Bytes,
    /// A suggested file name.
    pub filename: String,
    /// The media type, such as `image/png`.
    pub content_type: String,
    /// Its size in pixels and its preview, if it is a picture.
    pub picture: Option<Picture>,
}

impl NewFile {
    /// A file without a preview.
    pub fn new(data: impl Into<Bytes>, filename: &str, content_type: &str) -> Self {
        NewFile {
            data: data.into(),
            filename: filename.into(),
            content_type: content_type.into(),
            picture: None,
        }
    }

    /// Adds the size in pixels and the preview.
    #[must_use]
    pub fn with_picture(self, picture: impl Into<Option<Picture>>) -> Self {
        NewFile { picture: picture.into(), ..self }
    }
}

impl Group {
    /// Like [`post`](Group::post), with files for the gateway's store. They are encrypted into the outbox, so this works offline and survives
    /// a restart. The item's `upload` shows the progress, and later messages of this group wait behind it.
    pub async fn post_files(&self, post: impl Into<Post>, files: Vec<NewFile>) -> Result<String, Error> {
        let (mut post, mut encrypted) = (post.into(), Vec::new());
        if files.is_empty() {
            return self.post(post).await;
        }
        let bytes = files.iter().fold(0, |bytes: usize, file| bytes.saturating_add(file.data.len()));
        if bytes > MAX_QUEUED_FILE_BYTES {
            return Err(Error::too_large(
                "the size of all files",
                MAX_QUEUED_FILE_BYTES,
                "send fewer at once",
            ));
        }
        for NewFile { data, filename, content_type, picture } in files {
            let EncryptedFile { attachment, ciphertext } =
                block(|| self.app.encrypt_attachment(&data, &filename, &content_type))?;
            encrypted.push((attachment.hash.clone(), ciphertext, picture));
            post.attachments.push(at_gateway(attachment));
        }
        let (group, mut content) = self.compose_post(post).await?;
        for (hash, _, picture) in &encrypted {
            picture
                .as_ref()
                .map(layout)
                .transpose()?
                .into_iter()
                .for_each(|layout| layout.add_to(&mut content, hash));
        }
        let store = |db: &_, waiting: usize| {
            if waiting + bytes > MAX_QUEUED_FILE_BYTES {
                let message = format!(
                    "at most {MAX_QUEUED_FILE_BYTES} bytes of files can wait; send or discard some first"
                );
                return Err(Error::new(ErrorReason::OutboxFull, message).temporary(true));
            }
            Ok(encrypted.iter().try_for_each(|(hash, ciphertext, _)| uploads::add(db, hash, ciphertext))?)
        };
        Ok(self.app.client().with_files(store, || group.write(content, false))?.to_string())
    }

    /// Queues a failed message again. If a site had accepted it, its files have left the outbox, and may have expired since.
    pub(super) fn write_again(&self, failed: &Message, content: Content) -> Result<MessageId, Error> {
        let files = failed.shown().files;
        if failed.header.kind != Kind::Post || files.is_empty() || self.delivered_as(failed)?.is_none() {
            return self.write(content, failed.is_quiet);
        }
        let hashes = files.iter().map(|file| (hex::encode(&file.hash), &file.url));
        let mut hashes = hashes.filter(|(hash, url)| **url == gateway_url(hash));
        let store = |db: &_, _| Ok(hashes.try_for_each(|(hash, _)| uploads::expect(db, &hash))?);
        self.app.client().with_files(store, || self.write(content, failed.is_quiet))
    }
}

impl App {
    /// The ciphertext of a file whose post this device has yet to send. Fails if the attachment is invalid.
    #[doc(hidden)]
    pub fn queued_file(&self, attachment: &Attachment) -> Result<Option<Vec<u8>>, Error> {
        check(attachment)?;
        Ok(self.client().with_store(|store| uploads::read(store.db(), &attachment.hash))?)
    }

    /// For a host that transfers files by itself: the value of the header `concordat-device`.
    #[doc(hidden)]
    pub fn device_header(&self) -> Option<String> {
        self.client().device_header()
    }
}

/// The address is relative, because each member has a gateway of their own.
fn gateway_url(hash: &str) -> String {
    format!("/attachments/{hash}")
}

pub(super) fn at_gateway(attachment: Attachment) -> Attachment {
    Attachment { url: gateway_url(&attachment.hash), ..attachment }
}

fn layout(Picture { width, height, preview, preview_type }: &Picture) -> Result<Layout<'_>, Error> {
    if preview.len() > MAX_PREVIEW_BYTES {
        return Err(Error::too_large("the preview", MAX_PREVIEW_BYTES, "scale it down to about 40 pixels"));
    }
    let preview_type = if preview.is_empty() { "" } else { preview_type };
    Some(Layout { width: *width, height: *height, preview, preview_type })
        .filter(Layout::is_valid)
        .ok_or_else(|| {
            Error::malformed(format!(
                "a picture is 1 to 65535 pixels wide and high, and its preview is one of {}",
                PREVIEW_TYPES.join(", ")
            ))
        })
}

/// A file that is named twice gets its preview once, or a small message could make a reader copy megabytes.
pub(super) fn pictures(message: Option<&Message>, attachments: &[Attachment]) -> Vec<Option<Picture>> {
    let content = message.filter(|_| !attachments.is_empty()).and_then(Message::content);
    let mut seen = BTreeSet::new();
    let each = attachments.iter().map(|Attachment { hash, .. }| {
        let Layout { width, height, preview, preview_type } =
            Layout::of(content.as_ref().filter(|_| seen.insert(hash))?, hash)?;
        Some(Picture { width, height, preview: preview.to_vec().into(), preview_type: preview_type.into() })
    });
    each.collect()
}
