//! Attachments, and the store that keeps them.

use std::{path::Path, sync::Arc};

use mls_client::app::{self, Attachment, Picture};

use crate::{error::ConcordatError, open::work};

/// Receives the progress of an upload or download, on a thread of the library.
#[uniffi::export(with_foreign)]
pub trait Progress: Send + Sync {
    /// `done` of `total` bytes were transferred.
    fn update(&self, done: u64, total: u64);
}

/// The HTTP store that an app keeps its attachments in. It sees only ciphertext.
#[derive(uniffi::Object)]
pub struct AttachmentStore(pub(crate) app::AttachmentStore);

#[uniffi::export]
impl AttachmentStore {
    /// `token` is sent as a bearer token. `ca` names a PEM file with the CAs to trust, in place of those of the system.
    #[uniffi::constructor(default(token = None, ca = None))]
    pub fn new(url: String, token: Option<String>, ca: Option<String>) -> Result<Self, ConcordatError> {
        Ok(AttachmentStore(app::AttachmentStore::new(&url, token.as_deref(), ca.as_deref().map(Path::new))?))
    }

    /// Encrypts and uploads a file of up to 32 MiB. Pass the result to `Group.post`.
    #[uniffi::method(default(content_type = "application/octet-stream", progress = None))]
    pub async fn upload(
        &self,
        data: Vec<u8>,
        filename: String,
        content_type: String,
        progress: Option<Arc<dyn Progress>>,
    ) -> Result<Attachment, ConcordatError> {
        let store = self.0.clone();
        work(async move { Ok(store.upload(&data, &filename, &content_type, report(progress)).await?) }).await
    }

    /// Downloads a file from this store, whatever address its sender has named, and returns it once it is verified.
    #[uniffi::method(default(progress = None))]
    pub async fn download(
        &self,
        attachment: Attachment,
        progress: Option<Arc<dyn Progress>>,
    ) -> Result<Vec<u8>, ConcordatError> {
        let store = self.0.clone();
        work(async move { Ok(store.download(&attachment, report(progress)).await?) }).await
    }
}

fn report(progress: Option<Arc<dyn Progress>>) -> impl FnMut(u64, u64) {
    move |done, total| progress.iter().for_each(|progress| progress.update(done, total))
}

/// A file for `Group.post_files`.
#[derive(uniffi::Record)]
pub struct NewFile {
    /// Up to 32 MiB.
    pub data: Vec<u8>,
    /// A suggested file name.
    pub filename: String,
    /// The media type, such as `image/png`.
    #[uniffi(default = "application/octet-stream")]
    pub content_type: String,
    /// Its size in pixels and its preview, if it is a picture.
    #[uniffi(default = None)]
    pub picture: Option<Picture>,
}

impl From<NewFile> for app::NewFile {
    fn from(file: NewFile) -> Self {
        Self::new(file.data, &file.filename, &file.content_type).with_picture(file.picture)
    }
}

/// A file that is ready to be uploaded.
#[derive(uniffi::Record)]
pub struct EncryptedFile {
    /// The reference for a post.
    pub attachment: Attachment,
    /// The bytes to upload.
    pub ciphertext: Vec<u8>,
}

/// Encrypts a file under a new key, for an app that uploads it by itself.
#[uniffi::export]
pub fn encrypt_attachment(
    data: Vec<u8>,
    filename: String,
    content_type: String,
) -> Result<EncryptedFile, ConcordatError> {
    let app::EncryptedFile { attachment, ciphertext } =
        app::encrypt_attachment(&data, &filename, &content_type)?;
    Ok(EncryptedFile { attachment, ciphertext: ciphertext.into() })
}

/// Verifies and decrypts a file that an app has downloaded by itself.
#[uniffi::export]
pub fn decrypt_attachment(attachment: Attachment, ciphertext: Vec<u8>) -> Result<Vec<u8>, ConcordatError> {
    Ok(app::decrypt_attachment(&attachment, &ciphertext)?)
}
