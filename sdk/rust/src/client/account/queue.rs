//! The account's queue of intents, and its loop. Each intent is one idempotent call. The user's intents are
//! performed in order.

use concordat_proto::gateway::v1::{AnswerGroupRequest, RevokeDeviceRequest, SetBlockedRequest};
use group_log::GroupId;
use rusqlite::Connection;
use tonic::Code;

use super::Account;
use crate::{
    client::{Client, Retries, Update, group::is_full, retry::Budget},
    error::Error,
    intents::{Action, Origin, Queue, State, StoredIntent},
    limits::MAX_INTENTS,
    model::{CallError, Committed},
    store::{account, intents},
};

impl Client {
    /// Resumes pending account changes, such as blocks and revocations. A running client does this
    /// automatically.
    pub async fn resume_account(&self) -> Result<(), Error> {
        self.account().drive(None).await
    }
}

impl Account<'_> {
    /// Stores an intent, and waits for it.
    pub(super) async fn call(&self, action: Action) -> Result<(), Error> {
        let call = self.with_queue(|queue, db| {
            if queue.rows().len() >= MAX_INTENTS {
                return Err(Error::IntentTooLarge { limit: MAX_INTENTS, got: queue.rows().len() + 1 });
            }
            let id = intents::next_account_id(db)?;
            queue.push(id, Origin::User, true, vec![action]);
            Ok(self.attend(None, id))
        })?;
        call.finish().await.map(drop)
    }

    /// Stores an intent that nobody waits for.
    pub(crate) fn store_intent(&self, action: Action) -> Result<(), Error> {
        self.with_queue(|queue, db| {
            // Half of the queue stays free for the user. The next read of the account recovers a dropped
            // intent.
            if queue.rows().len() < MAX_INTENTS / 2 {
                queue.push(intents::next_account_id(db)?, Origin::Upkeep, true, vec![action]);
            }
            Ok(())
        })
    }

    /// Runs `work` on the account's queue in one transaction.
    pub(crate) fn with_queue<T>(
        &self,
        work: impl FnOnce(&mut Queue, &Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (result, changed) = self.with_store(|store| {
            let (result, changed, has_failures, ended) = store.transaction(|db| {
                let stored = intents::read(db, None)?;
                let mut queue = Queue::new(stored.clone());
                self.mark_attended(None, &mut queue);
                let (result, ended) = (work(&mut queue, db)?, queue.take_ended());
                let changed = intents::write(db, None, &stored, queue.rows())?;
                Ok::<_, Error>((result, changed, intents::keep_failures(db, None, &ended)?, ended))
            })?;
            self.hand_over(None, ended);
            if has_failures {
                self.publish(Update::failures());
            }
            Ok::<_, Error>((result, changed))
        })?;
        if changed {
            self.state.changed.notify_waiters();
        }
        Ok(result)
    }

    /// Performs the account's intents up to the call `until`, or all of them.
    pub(crate) async fn drive(&self, until: Option<u64>) -> Result<(), Error> {
        let (once, mut budget) = (self.client.context(Retries::Never).account(), Budget::new(**self));
        // At a disconnected site, an intent that needs the cluster must not delay a block or a revocation.
        // Nor must an answer whose group is in an unavailable cell.
        let mut skipped: Vec<(StoredIntent, CallError)> = Vec::new();
        loop {
            let next = || {
                self.with_queue(|queue, _| {
                    let rows = queue.open().filter(|row| skipped.iter().all(|(of, _)| of.key() != row.key()));
                    let mut rows = rows.filter(|row| until.is_none_or(|until| row.id <= until));
                    let is_open = until.is_none_or(|until| rows.clone().any(|row| row.id == until));
                    Ok(rows
                        .clone()
                        .find(|row| self.is_urgent(row))
                        .or(rows.next())
                        .filter(|_| is_open)
                        .cloned())
                })
            };
            // A caller whose intent is done does not wait for the lock.
            let guard = if next()?.is_some() { Some(self.state.lock.lock().await) } else { None };
            let Some(intent) = next()?.filter(|_| guard.is_some()) else {
                drop(guard);
                let own = skipped.drain(..).find(|(of, _)| until.is_none_or(|until| of.id == until));
                let Some((_, error)) = own else { return Ok(()) };
                budget.pause_after_failure(error).await?;
                continue;
            };
            // Signing out would delete the user's skipped changes.
            if intent.action == Action::Revoke(self.client_id().into())
                && let Some((_, error)) = skipped.iter().find(|(of, _)| of.is_by_user())
            {
                return Err(error.clone().into());
            }
            debug_assert_eq!(intent.state, State::Queued);
            let performed = tokio::select! {
                biased;
                performed = once.perform(&intent.action) => performed,
                waits = self.until_urgent(&skipped), if !intent.is_by_user() && until.is_none() => {
                    waits?;
                    continue;
                }
            };
            let needs_a_cell = matches!(intent.action, Action::Accept { .. });
            let outcome = match performed {
                Err(Error::Call(error)) if error.is_cut_off() || (needs_a_cell && error.lacks_quorum()) => {
                    skipped.push((intent, error));
                    continue;
                }
                Err(Error::Call(error)) if error.is_temporary() && !is_full(&error) => {
                    drop(guard);
                    budget.pause_after_failure(error).await?;
                    continue;
                }
                Err(error) if error.may_succeed_later() && !is_hopeless(&error) => return Err(error),
                outcome => outcome,
            };
            self.with_queue(|queue, _| {
                match outcome {
                    Ok(()) => queue.complete(&[intent.key()], &Committed::NothingToDo, None),
                    Err(error) => queue.fail(&[intent.key()], error),
                }
                Ok(())
            })?;
            budget.renew();
        }
    }

    /// A block or a revocation does not wait for upkeep, which may hang on a link that has just failed.
    fn is_urgent(&self, intent: &StoredIntent) -> bool {
        intent.is_by_user() && intent.action != Action::Revoke(self.client_id().into())
    }

    async fn until_urgent(&self, skipped: &[(StoredIntent, CallError)]) -> Result<(), Error> {
        let is_new =
            |row: &StoredIntent| self.is_urgent(row) && skipped.iter().all(|(of, _)| of.key() != row.key());
        loop {
            let changed = self.state.changed.notified();
            if self.with_queue(|queue, _| Ok(queue.open().any(is_new)))? {
                return Ok(());
            }
            changed.await;
        }
    }

    async fn perform(&self, action: &Action) -> Result<(), Error> {
        match action {
            Action::Block { person, is_blocked } => {
                let request = SetBlockedRequest { person: person.0.clone().into(), is_blocked: *is_blocked };
                self.transport().set_blocked(request).await?;
                self.with_store(|store| account::set_blocked(store.db(), &person.0, *is_blocked))?;
            }
            Action::Revoke(device) if device.0 == self.client_id().as_bytes() => {
                Box::pin(self.hand_over_undecided()).await?;
                match self
                    .transport()
                    .revoke_device(RevokeDeviceRequest { client_id: self.client_id().to_bytes() })
                    .await
                {
                    Err(error) if !error.is_revoked() => return Err(error.into()),
                    _ => self.forget_everything()?,
                }
            }
            Action::Accept { group, seq } => {
                let request =
                    AnswerGroupRequest { group_id: group.clone().into(), accept_seq: *seq, dismiss: false };
                let id = GroupId::new(group.clone()).map_err(|error| Error::Invalid(error.to_string()))?;
                if Box::pin(self.driver(&id).is_acceptance_current()).await? {
                    self.transport().answer_group(request).await?;
                }
            }
            Action::ShareMarks => self.exchange_marks(true).await?,
            Action::Revoke(device) => {
                self.transport()
                    .revoke_device(RevokeDeviceRequest { client_id: device.0.clone().into() })
                    .await?;
                self.client.group_ids()?.iter().for_each(|group| self.driver(group).note_revoked());
            }
            _ => return Err(Error::Invalid("this change needs a group".into())),
        }
        Ok(())
    }

    /// Performs the account's intents as they are stored. Never returns.
    pub(crate) async fn keep_driving(&self) {
        let mut backoff = self.backoff();
        loop {
            let changed = self.state.changed.notified();
            match self.drive(None).await {
                Ok(()) => {
                    backoff.reset();
                    changed.await;
                }
                Err(error) => {
                    self.note_failure(error, "a change of the account is not made now");
                    self.pause(&mut backoff, None).await;
                }
            }
        }
    }
}

/// The service has no accounts, or a list is full. Waiting would only delay the later intents.
fn is_hopeless(error: &Error) -> bool {
    matches!(error, Error::Call(call) if call.code == Code::Unimplemented || is_full(call))
}
