//! A small attachment store for development: `PUT` and `GET` of `/attachments/HASH`, without authentication.

use std::{io, path::PathBuf, sync::Arc};

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Path, Request, State},
    http::{
        HeaderValue, StatusCode,
        header::{
            ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST,
            ORIGIN, VARY, X_CONTENT_TYPE_OPTIONS,
        },
    },
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use sha2::{Digest, Sha256};
use tokio::{fs, sync::Mutex};

/// The clients' limit, and the tag of AES-GCM.
const FILE_BYTES_MAX: usize = 32 * 1024 * 1024 + 16;
const STORE_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// What the smallest file takes on a disk.
const BLOCK_BYTES: u64 = 4096;

struct Store {
    folder: PathBuf,
    /// Held during an upload, so that two of them cannot exceed the limit together.
    bytes: Mutex<u64>,
}

type Refused = (StatusCode, String);

/// Keeps its files in `folder`.
pub(super) fn router(folder: PathBuf) -> io::Result<Router> {
    std::fs::create_dir_all(&folder)?;
    let sizes = std::fs::read_dir(&folder)?.map(|file| Ok(file?.metadata()?.len().max(BLOCK_BYTES)));
    let store = Store { bytes: Mutex::new(sizes.sum::<io::Result<u64>>()?), folder };
    Ok(Router::new()
        .route("/attachments/{hash}", get(download).put(upload).options(async || StatusCode::NO_CONTENT))
        .layer(DefaultBodyLimit::max(FILE_BYTES_MAX))
        .layer(middleware::from_fn(this_machine_only))
        .with_state(Arc::new(store)))
}

/// Pages on other ports of this machine may use the store, as they may use the gateway.
async fn this_machine_only(request: Request, next: Next) -> Response {
    let (host, origin) = (request.headers().get(HOST), request.headers().get(ORIGIN).cloned());
    let is_local = |header: &HeaderValue, scheme| {
        header.to_str().ok().and_then(|text| text.strip_prefix(scheme)).is_some_and(super::page::is_loopback)
    };
    if !host.is_some_and(|host| is_local(host, ""))
        || origin.as_ref().is_some_and(|origin| !is_local(origin, "http://"))
    {
        return (
            StatusCode::FORBIDDEN,
            "this store answers only at 127.0.0.1 and localhost, and only their pages",
        )
            .into_response();
    }
    let mut response = next.run(request).await;
    response.headers_mut().extend(origin.map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
    let fixed = [
        (ACCESS_CONTROL_ALLOW_METHODS, "GET, PUT"),
        (ACCESS_CONTROL_ALLOW_HEADERS, "authorization, content-type"),
        (VARY, "origin"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (fixed, response).into_response()
}

async fn download(State(store): State<Arc<Store>>, Path(hash): Path<String>) -> Result<Vec<u8>, Refused> {
    let missing = || (StatusCode::NOT_FOUND, "this store has no such attachment".to_owned());
    if hash.len() != 64 || hex::decode(&hash).is_err() {
        return Err(missing());
    }
    fs::read(store.folder.join(hash)).await.map_err(|_| missing())
}

async fn upload(
    State(store): State<Arc<Store>>,
    Path(hash): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Refused> {
    if hex::encode(Sha256::digest(&body)) != hash {
        return Err((
            StatusCode::BAD_REQUEST,
            "the name of an attachment is the SHA-256 of its bytes, in hex".into(),
        ));
    }
    let (mut bytes, path, partial) =
        (store.bytes.lock().await, store.folder.join(hash), store.folder.join("partial"));
    if path.exists() {
        return Ok(StatusCode::NO_CONTENT);
    }
    let total = *bytes + BLOCK_BYTES.max(body.len() as u64);
    if total > STORE_BYTES_MAX {
        return Err((
            StatusCode::INSUFFICIENT_STORAGE,
            format!("this store is full; delete files in {} and restart", store.folder.display()),
        ));
    }
    let written = async {
        fs::write(&partial, body).await?;
        fs::rename(&partial, path).await
    };
    written.await.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    *bytes = total;
    Ok(StatusCode::CREATED)
}
