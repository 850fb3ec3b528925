//! Tables and their versions.

use rusqlite::Connection;

use crate::model::StoreError;

/// Marks a SQLite file as ours ("CCDT").
const APPLICATION_ID: i32 = 0x4343_4454;

/// One script per version, in order. The number of scripts is the newest version; a script never changes once it was released.
///
/// A script has to take the same time for any history. Those up to version 13 do not, so [`migration`](super::migration) runs them on empty tables.
pub(super) const VERSIONS: [&str; 22] = [
    "
    CREATE TABLE identity (
        one INTEGER PRIMARY KEY CHECK (one = 1),
        client_id BLOB NOT NULL,
        ciphersuite INTEGER NOT NULL,
        signature_key BLOB NOT NULL
    );
    -- A namespace of OpenMLS key-values. Number 1 belongs to the identity (KeyPackages); every other is one state of one group.
    CREATE TABLE namespaces (
        id INTEGER PRIMARY KEY,
        group_id BLOB,
        state_id BLOB,
        UNIQUE (group_id, state_id)
    );
    INSERT INTO namespaces (id) VALUES (1);
    CREATE TABLE key_values (
        namespace INTEGER NOT NULL REFERENCES namespaces (id) ON DELETE CASCADE,
        key BLOB NOT NULL,
        value BLOB NOT NULL,
        PRIMARY KEY (namespace, key)
    ) WITHOUT ROWID;
    CREATE TABLE groups (
        group_id BLOB PRIMARY KEY,
        record BLOB NOT NULL
    ) WITHOUT ROWID;
    -- What this client wants in a group's log and has not seen there yet, in order.
    CREATE TABLE outbox (
        group_id BLOB NOT NULL,
        id INTEGER NOT NULL,
        item BLOB NOT NULL,
        PRIMARY KEY (group_id, id)
    ) WITHOUT ROWID;
    CREATE TABLE messages (
        group_id BLOB NOT NULL,
        seq INTEGER NOT NULL,
        epoch INTEGER NOT NULL,
        sender BLOB NOT NULL,
        -- For a message of this client: its number in the outbox.
        item INTEGER,
        body BLOB NOT NULL,
        PRIMARY KEY (group_id, seq)
    ) WITHOUT ROWID;
",
    "
    -- States of DeMLS groups side by side (demls::states).
    CREATE TABLE demls_records (
        group_id BLOB NOT NULL,
        kind INTEGER NOT NULL,
        id BLOB NOT NULL,
        body BLOB NOT NULL,
        PRIMARY KEY (group_id, kind, id)
    ) WITHOUT ROWID;
    -- Entries of DeMLS groups since the log last said `Stable`.
    CREATE TABLE branch_entries (
        group_id BLOB NOT NULL,
        id BLOB NOT NULL,
        parent BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        is_commit INTEGER NOT NULL,
        is_own INTEGER NOT NULL,
        processed INTEGER NOT NULL,
        -- The entry of the log that decides about it, and whether it lost.
        seq INTEGER,
        dead INTEGER NOT NULL,
        -- For an own commit, what it is meant to do.
        intent BLOB NOT NULL,
        -- What it carries, as long as only branches have it.
        body BLOB,
        PRIMARY KEY (group_id, id)
    ) WITHOUT ROWID;
    -- The entry that carried a message: the place in the log that has it, or says what became of it; the entry's id in groups that
    -- may have branches; 0 canonical, 1 on a branch, 2 on the side.
    ALTER TABLE messages ADD COLUMN log_seq INTEGER;
    ALTER TABLE messages ADD COLUMN entry_id BLOB;
    ALTER TABLE messages ADD COLUMN place INTEGER NOT NULL DEFAULT 0;
",
    "
    -- What this client calls its groups, of whatever kind.
    CREATE TABLE group_names (
        group_id BLOB PRIMARY KEY,
        name TEXT NOT NULL
    ) WITHOUT ROWID;
    -- When the KeyPackages that the gateway holds were published anew, in ms since 1970. Unknown: they are replaced.
    ALTER TABLE identity ADD COLUMN key_packages_ms INTEGER;
    -- Up to where the log has messages that this client knows to be its own.
    UPDATE groups SET record = CAST(json_set(CAST(record AS TEXT), '$.sent_up_to', coalesce(
        (SELECT max(seq) FROM messages WHERE messages.group_id = groups.group_id AND item IS NOT NULL), 0)) AS BLOB);
",
    "
    -- What a user has to learn of, as JSON. `is_new` until it was shown.
    CREATE TABLE notices (
        id INTEGER PRIMARY KEY,
        group_id BLOB NOT NULL,
        notice BLOB NOT NULL,
        is_new INTEGER NOT NULL DEFAULT 1
    );
    CREATE INDEX notices_by_group ON notices (group_id, id);
    CREATE INDEX new_notices ON notices (id) WHERE is_new;
",
    "
    -- The message secrets of the current epoch, apart from the other key-values of their state (store::epoch_secrets).
    CREATE TABLE epoch_secrets (
        namespace INTEGER NOT NULL REFERENCES namespaces (id) ON DELETE CASCADE,
        part INTEGER NOT NULL,
        value BLOB NOT NULL,
        PRIMARY KEY (namespace, part)
    ) WITHOUT ROWID;
    -- The last entry that was applied when the notice was stored.
    ALTER TABLE notices ADD COLUMN seq INTEGER NOT NULL DEFAULT 0;
    -- Signature keys that were seen under a name, each with the group in which it was seen first (store::known_keys).
    CREATE TABLE known_keys (
        id INTEGER PRIMARY KEY,
        member BLOB NOT NULL,
        signature_key BLOB NOT NULL,
        group_id BLOB NOT NULL,
        is_verified INTEGER NOT NULL DEFAULT 0,
        UNIQUE (member, signature_key)
    );
    CREATE INDEX known_keys_by_group ON known_keys (group_id);
",
    "
    -- When the log accepted a message, in ms since 1970. An own message, or one from a branch, learns that later.
    ALTER TABLE messages ADD COLUMN accepted_ms INTEGER;
    CREATE INDEX undated_messages ON messages (group_id, log_seq) WHERE accepted_ms IS NULL;
    -- When this device last looked for groups that its person's other devices are in.
    ALTER TABLE identity ADD COLUMN own_groups_ms INTEGER;
    -- The published KeyPackages do not say that this client knows roles.
    UPDATE identity SET key_packages_ms = NULL;
",
    "
    -- A group's record may have deferred removals, which an older program would drop.
",
    "
    -- The id that all members share, and the place in the history (store::history). Older messages come first, by their numbers.
    ALTER TABLE messages ADD COLUMN message_id BLOB;
    ALTER TABLE messages ADD COLUMN position INTEGER NOT NULL DEFAULT 0;
    -- For an own message in a DeMLS group: the entry that it was first encrypted as, and whether it has to be sent again.
    ALTER TABLE messages ADD COLUMN first_entry BLOB;
    ALTER TABLE messages ADD COLUMN resend INTEGER NOT NULL DEFAULT 0;
    UPDATE messages SET position = 9223372036854775807 WHERE place = 1;
    UPDATE messages SET first_entry = entry_id WHERE item IS NOT NULL AND entry_id IS NOT NULL;
    CREATE INDEX messages_by_id ON messages (group_id, message_id) WHERE message_id IS NOT NULL;
    CREATE INDEX messages_by_position ON messages (group_id, position, seq);
    CREATE INDEX messages_to_resend ON messages (group_id, seq) WHERE resend;
    -- Messages that `Late` marks have named (store::late).
    CREATE TABLE late_messages (
        group_id BLOB NOT NULL,
        number INTEGER NOT NULL,
        message_id BLOB NOT NULL,
        entry_id BLOB NOT NULL,
        log_seq INTEGER NOT NULL,
        position INTEGER NOT NULL,
        accepted_ms INTEGER,
        is_read INTEGER NOT NULL,
        PRIMARY KEY (group_id, number),
        UNIQUE (group_id, message_id)
    ) WITHOUT ROWID;
    -- The order in which undecided entries arrived. For older ones the numbers of their messages tell it.
    ALTER TABLE branch_entries ADD COLUMN arrival INTEGER;
    UPDATE branch_entries SET arrival = ordered.arrival FROM (
        SELECT e.group_id, e.id, row_number() OVER (PARTITION BY e.group_id ORDER BY e.epoch, e.is_commit DESC, m.seq, e.id) AS arrival
        FROM branch_entries e LEFT JOIN messages m ON m.group_id = e.group_id AND m.entry_id = e.id
        WHERE e.seq IS NULL AND e.body IS NOT NULL
    ) AS ordered WHERE branch_entries.group_id = ordered.group_id AND branch_entries.id = ordered.id;
    UPDATE groups SET record = CAST(json_set(CAST(record AS TEXT), '$.fork.arrivals',
        (SELECT max(arrival) FROM branch_entries WHERE branch_entries.group_id = groups.group_id)) AS BLOB)
    WHERE group_id IN (SELECT group_id FROM branch_entries WHERE arrival IS NOT NULL);
    CREATE INDEX known_commits ON branch_entries (group_id) WHERE is_commit;
    CREATE INDEX undecided_entries ON branch_entries (group_id, arrival) WHERE seq IS NULL AND arrival IS NOT NULL;
    CREATE INDEX decided_entries ON branch_entries (group_id, seq) WHERE seq IS NOT NULL;
",
    "
    -- What this client still has to change, as JSON (store::intents). The account's rows have an empty group id.
    CREATE TABLE intents (
        group_id BLOB NOT NULL,
        id INTEGER NOT NULL,
        part INTEGER NOT NULL,
        intent BLOB NOT NULL,
        PRIMARY KEY (group_id, id, part)
    ) WITHOUT ROWID;
    -- Intents that have failed, until the app has been given the reason.
    CREATE TABLE failed_intents (
        number INTEGER PRIMARY KEY,
        group_id BLOB NOT NULL,
        id INTEGER NOT NULL,
        failure BLOB NOT NULL
    );
    -- The id of the account's last call, and the version of the account that this device has last read (store::account).
    ALTER TABLE identity ADD COLUMN last_intent INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE identity ADD COLUMN account_version BLOB;
    -- Whom the person has blocked, as last read.
    CREATE TABLE blocked (person BLOB PRIMARY KEY) WITHOUT ROWID;
    -- Groups that the user has forgotten on this device, each with the last entry that was read.
    CREATE TABLE forgotten_groups (
        number INTEGER PRIMARY KEY,
        group_id BLOB NOT NULL UNIQUE,
        seq INTEGER NOT NULL
    );
    -- When the user last set or removed the mark, in ms since 1970; 0 if never.
    ALTER TABLE known_keys ADD COLUMN marked_ms INTEGER NOT NULL DEFAULT 0;
    UPDATE known_keys SET marked_ms = 1 WHERE is_verified;
    CREATE INDEX marked_keys ON known_keys (member) WHERE marked_ms > 0;
",
    // Records name the Welcomes and additions of branches. An earlier client would drop them, and use a Welcome twice.
    "",
    "
    -- The timeline (store::timeline). The rows of a DiMLS group have its id as text, and imported messages have negative numbers.
    ALTER TABLE messages ADD COLUMN item_id BLOB;
    ALTER TABLE messages ADD COLUMN kind INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE messages ADD COLUMN target BLOB;
    ALTER TABLE messages ADD COLUMN thread BLOB;
    ALTER TABLE messages ADD COLUMN expires_ms INTEGER;
    ALTER TABLE messages ADD COLUMN erased INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE messages ADD COLUMN by_admin INTEGER;
    ALTER TABLE messages ADD COLUMN is_quiet INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE messages ADD COLUMN is_unread INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE messages ADD COLUMN stored_ms INTEGER NOT NULL DEFAULT 0;
    UPDATE messages SET item_id = randomblob(32) WHERE message_id IS NULL;
    CREATE INDEX messages_by_item ON messages (group_id, item_id) WHERE item_id IS NOT NULL;
    CREATE INDEX messages_by_target ON messages (group_id, target, kind) WHERE target IS NOT NULL;
    CREATE INDEX messages_by_thread ON messages (group_id, thread, position, seq) WHERE thread IS NOT NULL;
    CREATE INDEX expiring_messages ON messages (expires_ms, is_unread) WHERE expires_ms IS NOT NULL;
    CREATE INDEX unread_messages ON messages (group_id, position, seq) WHERE is_unread;
    CREATE INDEX undecided_deletions ON messages (group_id, log_seq) WHERE kind = 4 AND by_admin IS NULL;
    -- Set only while the message can still be taken back.
    ALTER TABLE outbox ADD COLUMN expires_ms INTEGER;
    CREATE INDEX expiring_items ON outbox (expires_ms) WHERE expires_ms IS NOT NULL;
    ALTER TABLE identity ADD COLUMN erasures INTEGER NOT NULL DEFAULT 0;
    -- The admins' devices from the entry `seq` on, as JSON (store::admins).
    CREATE TABLE admins (
        group_id BLOB NOT NULL,
        seq INTEGER NOT NULL,
        devices BLOB NOT NULL,
        PRIMARY KEY (group_id, seq)
    ) WITHOUT ROWID;
    -- See store::conversations. `read_id`: a message that another device has read, and that has not arrived here.
    CREATE TABLE conversations (
        group_id BLOB PRIMARY KEY,
        since_ms INTEGER NOT NULL,
        peer BLOB,
        pair INTEGER NOT NULL DEFAULT 0,
        archived_kind INTEGER,
        archived_name TEXT,
        read_id BLOB,
        is_unshared INTEGER NOT NULL DEFAULT 0
    ) WITHOUT ROWID;
    CREATE INDEX conversations_by_peer ON conversations (peer) WHERE peer IS NOT NULL;
    ",
    "
    -- See model::timeline::Message. `is_attached`: an edit or reaction whose target is here. `is_unread` is 2 once the app was notified.
    ALTER TABLE messages ADD COLUMN is_void INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE messages ADD COLUMN is_attached INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE messages ADD COLUMN version INTEGER;
    ALTER TABLE messages ADD COLUMN reply_to BLOB;
    ALTER TABLE messages ADD COLUMN stream_seq INTEGER;
    -- The row in `search`, 0 if the message has no terms, or NULL until it is indexed.
    ALTER TABLE messages ADD COLUMN search_id INTEGER;
    -- A replay keeps no body.
    UPDATE messages SET kind = 5, target = item_id, item_id = NULL, body = x'', erased = 4, thread = NULL, expires_ms = NULL, is_unread = 0, resend = 0
    WHERE item_id IS NOT NULL AND message_id IS NOT NULL AND (group_id, seq) IN (SELECT group_id, seq FROM (
        SELECT group_id, seq, row_number() OVER (PARTITION BY group_id, item_id ORDER BY position, seq) AS copy
        FROM messages WHERE item_id IS NOT NULL) WHERE copy > 1);
    -- Imported DiMLS messages are ordered by time (app::archive).
    UPDATE messages SET position = accepted_ms * 1024 - (1 << 60) WHERE seq < 0 AND typeof(group_id) = 'text';
    -- See store::bounds.
    ALTER TABLE messages ADD COLUMN class INTEGER GENERATED ALWAYS AS (CASE
        WHEN is_void OR erased = 2 THEN 2 WHEN kind <= 1 THEN is_quiet WHEN erased = 0 AND is_attached THEN 3 ELSE 2 END);
    CREATE INDEX messages_by_class ON messages (group_id, class, position, seq);
    CREATE INDEX expiring_after_reading ON messages (expires_ms) WHERE expires_ms < 0 AND NOT is_unread;
    CREATE INDEX unnotified_messages ON messages (group_id, position, seq) WHERE is_unread = 1;
    DROP INDEX messages_by_target;
    CREATE INDEX messages_by_target ON messages (group_id, target, kind, sender) WHERE target IS NOT NULL AND erased = 0;
    CREATE TABLE usage (
        group_id BLOB NOT NULL,
        class INTEGER NOT NULL,
        count INTEGER NOT NULL,
        bytes INTEGER NOT NULL,
        PRIMARY KEY (group_id, class)
    ) WITHOUT ROWID;
    INSERT INTO usage SELECT group_id, class, count(*), sum(length(body) + coalesce(length(thread), 0) + 256) FROM messages GROUP BY group_id, class;
    CREATE TRIGGER count_inserted AFTER INSERT ON messages BEGIN
        INSERT INTO usage VALUES (new.group_id, new.class, 1, length(new.body) + coalesce(length(new.thread), 0) + 256)
        ON CONFLICT DO UPDATE SET count = count + 1, bytes = bytes + excluded.bytes;
    END;
    CREATE TRIGGER count_deleted AFTER DELETE ON messages BEGIN
        UPDATE usage SET count = count - 1, bytes = bytes - length(old.body) - coalesce(length(old.thread), 0) - 256
        WHERE group_id = old.group_id AND class = old.class;
    END;
    CREATE TRIGGER count_updated AFTER UPDATE OF body, thread, kind, erased, is_void, is_attached ON messages BEGIN
        UPDATE usage SET count = count - 1, bytes = bytes - length(old.body) - coalesce(length(old.thread), 0) - 256
        WHERE group_id = old.group_id AND class = old.class;
        INSERT INTO usage VALUES (new.group_id, new.class, 1, length(new.body) + coalesce(length(new.thread), 0) + 256)
        ON CONFLICT DO UPDATE SET count = count + 1, bytes = bytes + excluded.bytes;
    END;
    -- See store::search. Without `secure-delete`, deleted terms would stay until their segment is merged.
    CREATE VIRTUAL TABLE search USING fts5 (terms, room, group_id UNINDEXED, seq UNINDEXED, tokenize = ascii, columnsize = 0);
    INSERT INTO search (search, rank) VALUES ('secure-delete', 1);
    CREATE INDEX unindexed_messages ON messages (seq) WHERE search_id IS NULL AND erased = 0 AND (kind = 3 OR (kind <= 1 AND NOT is_quiet));
    CREATE TRIGGER unindex_deleted AFTER DELETE ON messages WHEN old.search_id > 0 BEGIN
        DELETE FROM search WHERE rowid = old.search_id;
    END;
    CREATE TRIGGER unindex_erased AFTER UPDATE OF body ON messages WHEN old.search_id > 0 BEGIN
        DELETE FROM search WHERE rowid = old.search_id;
    END;
    -- Why the message was not sent, as JSON. Such a row is no longer in the outbox.
    ALTER TABLE outbox ADD COLUMN failure TEXT;
    -- See store::changes.
    CREATE TABLE changes (
        group_id BLOB NOT NULL,
        position INTEGER NOT NULL,
        number INTEGER NOT NULL,
        kind INTEGER NOT NULL,
        subject BLOB NOT NULL,
        sender BLOB NOT NULL,
        time_ms INTEGER NOT NULL,
        PRIMARY KEY (group_id, position, number)
    ) WITHOUT ROWID;
    -- The devices that the log has removed from a DeMLS group, each with the first epoch without it.
    CREATE TABLE departures (
        group_id BLOB NOT NULL,
        member BLOB NOT NULL,
        epoch INTEGER NOT NULL,
        PRIMARY KEY (group_id, member)
    ) WITHOUT ROWID;
    -- Up to which number this person has read each DiMLS stream (store::unread).
    CREATE TABLE stream_positions (key INTEGER PRIMARY KEY, stream_seq INTEGER NOT NULL);
    -- `stay_seq`, `stay_position` and `stay_bytes`: the history that this device had when it was last invited.
    ALTER TABLE conversations ADD COLUMN is_invitation INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE conversations ADD COLUMN stay_seq INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE conversations ADD COLUMN stay_position INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE conversations ADD COLUMN stay_bytes INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE conversations ADD COLUMN is_trimmed INTEGER NOT NULL DEFAULT 0;
    -- A copy of the name in the group's record, for the person's other devices.
    ALTER TABLE conversations ADD COLUMN name TEXT;
    ALTER TABLE conversations ADD COLUMN name_version INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE conversations ADD COLUMN is_name_unshared INTEGER NOT NULL DEFAULT 1;
    CREATE INDEX invitations ON conversations (group_id) WHERE is_invitation;
    -- Whether the app asks the user about invitations, and what has to be added to this device's clock to get the service's time.
    ALTER TABLE identity ADD COLUMN asks INTEGER NOT NULL DEFAULT 0;
    ALTER TABLE identity ADD COLUMN clock_offset_ms INTEGER NOT NULL DEFAULT 0;
    ",
    "
    -- See store::outlines. A group gets its row when it is next loaded.
    CREATE TABLE outlines (group_id BLOB PRIMARY KEY, state_id BLOB NOT NULL, outline BLOB NOT NULL);
    -- The version of the account whose read positions were last applied.
    ALTER TABLE identity ADD COLUMN positions_version BLOB;
    -- A lookup in a table without rowids reads every long row that it passes, and a row is long at a quarter of a page.
    CREATE TABLE group_records (group_id BLOB PRIMARY KEY, record BLOB NOT NULL);
    INSERT INTO group_records SELECT group_id, record FROM groups;
    DROP TABLE groups;
    ALTER TABLE group_records RENAME TO groups;
    CREATE TABLE state_values (
        namespace INTEGER NOT NULL REFERENCES namespaces (id) ON DELETE CASCADE,
        key BLOB NOT NULL,
        value BLOB NOT NULL,
        PRIMARY KEY (namespace, key)
    );
    INSERT INTO state_values SELECT namespace, key, value FROM key_values;
    DROP TABLE key_values;
    ALTER TABLE state_values RENAME TO key_values;
    -- Erasing a message rewrites one leaf of the index for each of its words.
    INSERT INTO search (search, rank) VALUES ('pgsz', 980);
    ",
    "
    -- See store::mutes.
    CREATE TABLE mutes (list BLOB NOT NULL);
    INSERT INTO mutes VALUES (x'');
    CREATE TABLE mute_changes (group_id BLOB PRIMARY KEY, until_ms INTEGER NOT NULL);
    UPDATE identity SET positions_version = NULL;
    ",
    "
    -- See store::uploads.
    CREATE TABLE uploads (hash TEXT PRIMARY KEY, size INTEGER NOT NULL, done_ms INTEGER NOT NULL DEFAULT 0) WITHOUT ROWID;
    CREATE TABLE upload_chunks (
        hash TEXT NOT NULL REFERENCES uploads ON DELETE CASCADE,
        number INTEGER NOT NULL,
        data BLOB NOT NULL,
        PRIMARY KEY (hash, number)
    );
    CREATE TABLE upload_items (group_id BLOB NOT NULL, id INTEGER NOT NULL, hash TEXT NOT NULL, PRIMARY KEY (group_id, id, hash)) WITHOUT ROWID;
    CREATE TRIGGER unlink_uploads AFTER DELETE ON outbox BEGIN
        DELETE FROM upload_items WHERE group_id = old.group_id AND id = old.id;
    END;
    CREATE TRIGGER delete_unlinked_upload AFTER DELETE ON upload_items BEGIN
        DELETE FROM uploads WHERE hash = old.hash AND NOT EXISTS (SELECT 1 FROM upload_items WHERE hash = old.hash);
    END;
    ",
    "
    -- See store::backlogs. `seq`: the entry that has recorded the list. `lost_commit`: one that has removed the member, which `is_owed` until
    -- the log repeats it.
    CREATE TABLE backlogs (
        group_id BLOB NOT NULL,
        member BLOB NOT NULL,
        seq INTEGER NOT NULL,
        is_admin INTEGER NOT NULL,
        lost_commit BLOB,
        is_owed INTEGER NOT NULL,
        ids BLOB NOT NULL,
        PRIMARY KEY (group_id, member)
    );
    ",
    "
    -- See store::tasks. An import has no group, and its `is_ready` is 0 while its parts arrive, and NULL once it is cancelled.
    CREATE TABLE tasks (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        kind INTEGER NOT NULL,
        group_id BLOB,
        kept INTEGER,
        is_ready INTEGER,
        UNIQUE (kind, group_id)
    );
    CREATE TABLE progress (kind INTEGER PRIMARY KEY, steps INTEGER NOT NULL DEFAULT 0, done INTEGER NOT NULL DEFAULT 0, total INTEGER NOT NULL);
    -- See store::imports. The messages of a part get the numbers from `first_number` up to before `end_number`.
    CREATE TABLE import_parts (
        id INTEGER PRIMARY KEY,
        task INTEGER NOT NULL,
        group_id BLOB NOT NULL,
        first_number INTEGER NOT NULL,
        end_number INTEGER NOT NULL,
        part BLOB NOT NULL
    );
    CREATE INDEX import_parts_by_task ON import_parts (task);
    CREATE INDEX import_parts_by_group ON import_parts (group_id, first_number);
    ",
    "
    -- See store::rosters. A group gets its row when it is next loaded.
    CREATE TABLE rosters (group_id BLOB PRIMARY KEY, roster BLOB NOT NULL);
    ALTER TABLE departures ADD COLUMN spares_posts INTEGER NOT NULL DEFAULT 0;
    ",
    "
    -- See store::reservations.
    CREATE TABLE reservations (group_id BLOB NOT NULL, id BLOB NOT NULL, position INTEGER NOT NULL, PRIMARY KEY (group_id, id)) WITHOUT ROWID;
    CREATE INDEX reservations_by_position ON reservations (group_id, position);
    ",
    "
    -- An own message that has its position, although this device has read no entry in which the others could decrypt it.
    ALTER TABLE messages ADD COLUMN is_unconfirmed INTEGER NOT NULL DEFAULT 0;
    ",
    "
    -- Rosters are written with version 2 of their encoding.
    ",
    "
    -- A gateway has refused this device as revoked.
    ALTER TABLE identity ADD COLUMN is_revoked INTEGER NOT NULL DEFAULT 0;
    ",
];

pub(super) const NEWEST: i32 = VERSIONS.len() as i32;

/// Returns the file's version. Fails if the file belongs to another application or to a newer program.
pub(super) fn check(db: &Connection) -> Result<i32, StoreError> {
    let version: i32 = db.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let application: i32 = db.pragma_query_value(None, "application_id", |row| row.get(0))?;
    let tables: i64 = db.query_row("SELECT count(*) FROM sqlite_master", [], |row| row.get(0))?;
    if application != APPLICATION_ID && (application != 0 || version != 0 || tables != 0) {
        return Err(StoreError::Foreign { expected: APPLICATION_ID, got: application });
    }
    if version > NEWEST {
        return Err(StoreError::NewerSchema { known: NEWEST, got: version });
    }
    Ok(version)
}

pub(super) fn write_application_id(db: &Connection) -> Result<(), StoreError> {
    Ok(db.pragma_update(None, "application_id", APPLICATION_ID)?)
}

pub(super) fn write_version(db: &Connection) -> Result<(), StoreError> {
    Ok(db.pragma_update(None, "user_version", NEWEST)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_version_2_keeps_its_groups_and_knows_what_was_sent() {
        let mut db = Connection::open_in_memory().unwrap();
        VERSIONS[..2].iter().for_each(|script| db.execute_batch(script).unwrap());
        db.pragma_update(None, "application_id", APPLICATION_ID).unwrap();
        db.pragma_update(None, "user_version", 2).unwrap();
        db.execute_batch(
            r#"INSERT INTO groups VALUES (x'01', CAST('{"seq":9,"chain":"00ff"}' AS BLOB)), (x'02', CAST('{"seq":1}' AS BLOB));
               INSERT INTO messages (group_id, seq, epoch, sender, item, body)
               VALUES (x'01', 4, 1, x'61', 1, x''), (x'01', 7, 1, x'61', 2, x''), (x'01', 8, 1, x'62', NULL, x'');"#,
        )
        .unwrap();
        crate::store::migration::run(&mut db).unwrap();
        let mut query = db.prepare("SELECT record FROM groups ORDER BY group_id").unwrap();
        let records: Vec<Vec<u8>> =
            query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
        let records: Vec<serde_json::Value> =
            records.iter().map(|record| serde_json::from_slice(record).unwrap()).collect();
        assert_eq!(records[0], serde_json::json!({ "seq": 9, "chain": "00ff", "sent_up_to": 7 }));
        assert_eq!(records[1], serde_json::json!({ "seq": 1, "sent_up_to": 0 }));
    }
}
