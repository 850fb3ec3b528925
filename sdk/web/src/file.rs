//! The state file: SQLite works on it in memory, and the host stores the blocks that have changed.
//!
//! No transaction spans two steps, so the blocks of each step lead from one whole database to the next, and the rollback journal need
//! not be stored.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
};

use bytes::Bytes;
use sqlite_wasm_rs::{
    WasmOsCallback,
    vfs::{
        AccessMode, LockLevel, OpenOptions, OpenRequest, OpenedFile, RegisterVfsError, SQLiteIoMethods,
        SQLiteVfs, SyncOptions, VfsError, VfsErrorCode, VfsFile, VfsResult, VfsStore, register_vfs,
    },
};

/// Under which SQLite opens it.
pub(crate) const NAME: &str = "state";
/// Part of the stored format. A message changes a few places of the file, and each costs a block.
const BLOCK_BYTES: usize = 256;

#[derive(Default)]
struct Blocks {
    bytes: Vec<u8>,
    changed: BTreeSet<usize>,
}

thread_local! {
    static STATE: Rc<RefCell<Blocks>> = Rc::default();
    static ERASES: Cell<bool> = const { Cell::new(false) };
}

/// From now on SQLite finds `stored` under [`NAME`].
pub(crate) fn mount(stored: Bytes) -> Result<(), RegisterVfsError> {
    STATE.with(|state| state.borrow_mut().bytes = stored.into());
    // SAFETY: there is one thread, the library's own callbacks are used, and the registration is never taken back.
    #[allow(unsafe_code)]
    let registration = unsafe { register_vfs::<Files, Files>("blocks", (), true) };
    registration.map(drop)
}

/// Something was deleted that the host must not keep older blocks of.
pub(crate) fn erase() {
    ERASES.set(true);
}

/// Whether [`take_changes`] has any blocks.
pub(crate) fn has_changes() -> bool {
    STATE.with(|state| !state.borrow().changed.is_empty())
}

/// The blocks that have changed since this was last asked, and whether [`erase`] was called.
pub(crate) fn take_changes() -> (Vec<(u32, Bytes)>, bool) {
    let blocks = STATE.with(|state| {
        let Blocks { bytes, changed } = &mut *state.borrow_mut();
        // What a rollback has cut off again was never stored.
        let block =
            |number| Some((number as u32, Bytes::copy_from_slice(bytes.chunks(BLOCK_BYTES).nth(number)?)));
        std::mem::take(changed).into_iter().filter_map(block).collect()
    });
    (blocks, ERASES.take())
}

struct File(Rc<RefCell<Blocks>>);

impl VfsFile for File {
    fn read(&mut self, into: &mut [u8], offset: u64) -> VfsResult<usize> {
        let file = self.0.borrow();
        let rest = usize::try_from(offset).ok().and_then(|at| file.bytes.get(at..)).unwrap_or_default();
        let length = rest.len().min(into.len());
        into[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    fn write(&mut self, data: &[u8], offset: u64) -> VfsResult<()> {
        let Blocks { bytes, changed } = &mut *self.0.borrow_mut();
        let full = || VfsError::new(VfsErrorCode::Full, "the state does not fit into memory".into());
        let end = usize::try_from(offset + data.len() as u64).map_err(|_| full())?;
        if end > bytes.len() {
            bytes.try_reserve(end - bytes.len()).map_err(|_| full())?;
            changed.extend(bytes.len() / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES));
            bytes.resize(end, 0);
        }
        let mut at = end - data.len();
        while at < end {
            let until = end.min((at + 1).next_multiple_of(BLOCK_BYTES));
            let new = &data[data.len() - (end - at)..][..until - at];
            if bytes[at..until] != *new {
                bytes[at..until].copy_from_slice(new);
                changed.insert(at / BLOCK_BYTES);
            }
            at = until;
        }
        Ok(())
    }

    fn truncate(&mut self, size: u64) -> VfsResult<()> {
        let bytes = &mut self.0.borrow_mut().bytes;
        // The journal has held secrets that are deleted by now.
        bytes.iter_mut().skip(size as usize).for_each(|byte| *byte = 0);
        bytes.truncate(size as usize);
        Ok(())
    }

    fn size(&self) -> VfsResult<u64> {
        Ok(self.0.borrow().bytes.len() as u64)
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
        let file = File(if is_state { STATE.with(Rc::clone) } else { Rc::default() });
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
