//! The operator's side of a backup: what a node streams becomes files.

use std::{path::Path, pin::pin};

use concordat_proto::ordering::v1::BackupResponse;
use futures::Stream;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::Status;

use super::{BackupError, Contents, partial::Partial};
use crate::limits::BACKUP_RECEIVE_TIMEOUT;

/// Makes the call to a node, and writes what it streams to `folder`, which must not exist. The folder appears only once the backup is
/// complete, synced and verified. Gives up on a node that falls silent.
pub async fn save<S>(
    call: impl Future<Output = Result<S, Status>>,
    folder: &Path,
) -> Result<Contents, BackupError>
where
    S: Stream<Item = Result<BackupResponse, Status>>,
{
    let partial = Partial::claim(folder)?;
    let silent = || BackupError::Silent(BACKUP_RECEIVE_TIMEOUT);
    let parts = timeout(BACKUP_RECEIVE_TIMEOUT, call).await.map_err(|_| silent())??;
    let parts = parts.timeout(BACKUP_RECEIVE_TIMEOUT).map(|part| Ok(part.map_err(|_| silent())??));
    partial.write(pin!(parts)).await?;
    partial.finish().await
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::{BackupHead, backup_response::Part};
    use futures::{future, stream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_falls_silent_is_given_up_and_leaves_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("backup/");
        let head = BackupResponse { part: Some(Part::Head(BackupHead::default())) };
        let stalls = stream::iter([Ok(head)]).chain(stream::pending());
        assert!(matches!(save(future::ok(stalls), &to).await, Err(BackupError::Silent(_))));
        let never_answers = future::pending::<Result<stream::Empty<_>, _>>();
        assert!(matches!(save(never_answers, &to).await, Err(BackupError::Silent(_))));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
