//! The gateway's attachment store at the page's address, without authentication.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{
        HeaderValue, StatusCode,
        header::{
            ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
            CONTENT_LENGTH, HOST, ORIGIN, VARY,
        },
    },
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use mls_gateway::files::{Files, FilesConfig};

const STORE_BYTES: u64 = 1024 * 1024 * 1024;

/// All callers at the page's address count as one person, who may therefore use all of the store.
pub(super) fn config(folder: PathBuf) -> FilesConfig {
    let bytes = Some(STORE_BYTES);
    FilesConfig {
        folder: Some(folder),
        store_bytes: bytes,
        person_bytes: bytes,
        person_rate: STORE_BYTES,
        ..FilesConfig::default()
    }
}

pub(super) fn router(files: Arc<Files>) -> Router {
    let serve = move |request: Request| Arc::clone(&files).serve_anybody(request);
    Router::new()
        .route("/attachments/{hash}", get(serve.clone()).put(serve).options(async || StatusCode::NO_CONTENT))
        .layer(middleware::from_fn(this_machine_only))
}

/// Earlier versions kept each file directly in the folder, under its hash.
pub(super) async fn import_earlier(files: &Arc<Files>, folder: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().len() == 64 {
            let (data, path) =
                (std::fs::read(entry.path())?, format!("/attachments/{}", entry.file_name().display()));
            let request = Request::put(path).header(CONTENT_LENGTH, data.len()).body(Body::from(data))?;
            if Arc::clone(files).serve_anybody(request).await.status().is_success() {
                std::fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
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
    ];
    (fixed, response).into_response()
}
