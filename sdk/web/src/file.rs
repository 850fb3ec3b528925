//! The state file, which the host keeps (`sdk/typescript/src/core/pages.ts`).
//!
//! No transaction spans two steps, so the writes of each step lead from one whole database to the next, and the rollback journal stays
//! in memory.

use std::cell::Cell;

use sqlite_wasm_rs::{
    WasmOsCallback,
    vfs::{
        AccessMode, LockLevel, OpenOptions, OpenRequest, OpenedFile, RegisterVfsError, SQLiteIoMethods,
        SQLiteVfs, SyncOptions, VfsError, VfsErrorCode, VfsFile, VfsResult, VfsStore, register_vfs,
    },
};
use wasm_bindgen::prelude::*;

/// Under which SQLite opens it.
pub(crate) const NAME: &str = "state";

#[wasm_bindgen(js_namespace = pages)]
extern "C" {
    fn size() -> f64;
    fn has(offset: f64, length: usize) -> bool;
    /// May suspend the module, which is slow even if there is nothing to wait for.
    #[wasm_bindgen(js_name = loadPages)]
    fn load(offset: f64, length: usize);
    fn read(offset: f64, into: &mut [u8]) -> usize;
    fn write(offset: f64, data: &[u8]);
    fn truncate(size: f64);
}

thread_local! {
    static ERASES: Cell<bool> = const { Cell::new(false) };
}

/// From now on SQLite finds the state under [`NAME`].
pub(crate) fn mount() -> Result<(), RegisterVfsError> {
    // SAFETY: there is one thread, the library's own callbacks are used, and the registration is never taken back.
    #[allow(unsafe_code)]
    let registration = unsafe { register_vfs::<Files, Files>("pages", (), true) };
    registration.map(drop)
}

/// Something was deleted that the host must not keep older pages of.
pub(crate) fn erase() {
    ERASES.set(true);
}

/// Whether [`erase`] was called since this was last asked.
pub(crate) fn take_erases() -> bool {
    ERASES.take()
}

/// Makes the host load a range of the state. Returns its offset.
fn loaded(offset: u64, length: usize) -> f64 {
    if !has(offset as f64, length) {
        load(offset as f64, length);
    }
    offset as f64
}

enum File {
    State,
    Temporary(Vec<u8>),
}

impl VfsFile for File {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        let File::Temporary(bytes) = self else { return Ok(read(loaded(offset, into.len()), into)) };
        let rest = usize::try_from(offset).ok().and_then(|at| bytes.get(at..)).unwrap_or_default();
        let length = rest.len().min(into.len());
        into[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    fn write(&mut self, data: &[u8], offset: u64) -> VfsResult<()> {
        let File::Temporary(bytes) = self else {
            write(loaded(offset, data.len()), data);
            return Ok(());
        };
        let full = || VfsError::new(VfsErrorCode::Full, "a transaction does not fit into memory".into());
        let end = usize::try_from(offset + data.len() as u64).map_err(|_| full())?;
        bytes.try_reserve(end.saturating_sub(bytes.len())).map_err(|_| full())?;
        let start = end - data.len();
        bytes.resize(start.max(bytes.len()), 0);
        let (overwritten, appended) = data.split_at(data.len().min(bytes.len() - start));
        bytes[start..][..overwritten.len()].copy_from_slice(overwritten);
        bytes.extend_from_slice(appended);
        Ok(())
    }

    fn truncate(&mut self, size: u64) -> VfsResult<()> {
        match self {
            File::State => truncate(size as f64),
            File::Temporary(bytes) => {
                // The journal has held secrets that are deleted by now.
                bytes.get_mut(size as usize..).unwrap_or_default().fill(0);
                bytes.truncate(size as usize);
            }
        }
        Ok(())
    }

    fn size(&self) -> VfsResult<u64> {
        Ok(match self {
            File::State => size() as u64,
            File::Temporary(bytes) => bytes.len() as u64,
        })
    }

    fn sync(&mut self, _: SyncOptions) -> VfsResult<()> {
        Ok(())
    }

    fn lock(&mut self, _: LockLevel) -> VfsResult<()> {
        Ok(())
    }

    fn unlock(&mut self, _: LockLevel) -> VfsResult<()> {
        Ok(())
    }

    fn check_reserved_lock(&self) -> VfsResult<bool> {
        Ok(false)
    }
}

/// The state, and other files that last while they are open.
struct Files;

impl VfsStore for Files {
    type File = File;
    type AppData = ();

    fn open_file((): &(), request: OpenRequest<'_>) -> VfsResult<OpenedFile<File>> {
        let is_state = request.filename.is_some_and(|name| name.path() == NAME);
        let file = if is_state { File::State } else { File::Temporary(Vec::new()) };
        Ok(OpenedFile { file, access: request.options.access() })
    }

    fn close_file((): &(), _: Option<&str>, _: File, _: OpenOptions) -> VfsResult<()> {
        Ok(())
    }

    fn access((): &(), name: &str, _: AccessMode) -> VfsResult<bool> {
        Ok(name == NAME)
    }

    fn full_pathname((): &(), name: &str) -> VfsResult<String> {
        Ok(name.into())
    }

    fn delete_file((): &(), _: &str, _: bool) -> VfsResult<()> {
        Ok(())
    }
}

impl SQLiteIoMethods for Files {
    type Store = Files;
}

impl SQLiteVfs<Files> for Files {
    type Os = WasmOsCallback;

    fn os((): &()) -> &WasmOsCallback {
        &WasmOsCallback
    }
}
