// sdk/apps includes this file for UniFFI, like app/records.rs.

/// Work whose duration depends on the size of the history. It runs in short steps, and continues after a restart.
#[cfg_attr(uniffi, uniffi::remote(Enum))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub enum HistoryTask {
    /// A state of an older version is converted. The client opens afterwards.
    Migration,
    /// The messages of forgotten groups are erased. They are already hidden.
    Forget,
    /// An archive is imported.
    Import,
    /// The messages beyond those that are to be kept are deleted.
    Trim,
    /// Expired messages are erased. They are already hidden.
    Expiry,
}

/// How far a task has come. The last report of a task has `done` equal to `total`.
#[cfg_attr(uniffi, uniffi::remote(Record))]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "camelCase")]
pub struct TaskProgress {
    /// The task.
    pub task: HistoryTask,
    /// The work that is done and stored, in the unit of `total`.
    pub done: u64,
    /// An estimate of all work. It grows if more is added.
    pub total: u64,
}
