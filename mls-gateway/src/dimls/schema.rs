//! The tables of the store, and how a file of an earlier format is brought up to them.

use rusqlite::Connection;

use super::store::StoreError;

/// Step n makes format n + 1 of format n. A step that was released never changes.
const STEPS: [&str; 2] = [TABLES, STANDINGS];
/// The format of the file, as its `user_version`. A later one is refused.
pub(super) const FORMAT: usize = STEPS.len();

/// Makes the tables of a new file, or upgrades those of an old one, in one transaction.
pub(super) fn prepare(db: &Connection, fresh_id: [u8; 16]) -> Result<(), StoreError> {
    let got: usize = db.pragma_query_value(None, "user_version", |row| row.get(0))?;
    let steps = STEPS.get(got..).ok_or(StoreError::Format { got })?;
    if steps.is_empty() {
        return Ok(());
    }
    let tx = db.unchecked_transaction()?;
    steps.iter().try_for_each(|step| tx.execute_batch(step))?;
    tx.execute("INSERT OR IGNORE INTO storage (one, id, mark, bytes) VALUES (1, ?1, 0, 0)", [fresh_id])?;
    tx.pragma_update(None, "user_version", FORMAT)?;
    Ok(tx.commit()?)
}

const TABLES: &str = "
    CREATE TABLE storage (
        one INTEGER PRIMARY KEY CHECK (one = 1), id BLOB NOT NULL, mark INTEGER NOT NULL, bytes INTEGER NOT NULL
    );
    CREATE TABLE dgroups (id BLOB PRIMARY KEY, setup BLOB NOT NULL, mark INTEGER NOT NULL) WITHOUT ROWID;
    CREATE TABLE members (client BLOB NOT NULL, dgroup BLOB NOT NULL, PRIMARY KEY (client, dgroup)) WITHOUT ROWID;
    CREATE TABLE streams (
        dgroup BLOB NOT NULL, owner BLOB NOT NULL,
        first INTEGER NOT NULL, last INTEGER NOT NULL, bytes INTEGER NOT NULL, mark INTEGER NOT NULL,
        PRIMARY KEY (dgroup, owner)
    ) WITHOUT ROWID;
    CREATE INDEX streams_by_mark ON streams (mark);
    CREATE INDEX streams_by_bytes ON streams (bytes);
    CREATE INDEX dgroups_by_mark ON dgroups (mark);
    CREATE TABLE items (
        dgroup BLOB NOT NULL, owner BLOB NOT NULL, seq INTEGER NOT NULL, message BLOB NOT NULL, welcome BLOB NOT NULL,
        PRIMARY KEY (dgroup, owner, seq)
    ) WITHOUT ROWID;
    CREATE TRIGGER bytes_begin AFTER INSERT ON streams BEGIN UPDATE storage SET bytes = bytes + new.bytes; END;
    CREATE TRIGGER bytes_change AFTER UPDATE OF bytes ON streams
    BEGIN UPDATE storage SET bytes = bytes + new.bytes - old.bytes; END;
";

/// Creators, the standings of members, and the bytes of each owner. `states` is apart from `dgroups`, whose rows are long.
const STANDINGS: &str = "
    CREATE TABLE states (
        dgroup BLOB PRIMARY KEY, creator BLOB NOT NULL, setup_bytes INTEGER NOT NULL,
        changed INTEGER NOT NULL, deleted INTEGER NOT NULL
    ) WITHOUT ROWID;
    INSERT INTO states SELECT id, x'', length(setup), mark, 0 FROM dgroups;
    CREATE INDEX states_by_creator ON states (deleted, creator, changed);
    CREATE INDEX states_by_change ON states (changed);
    ALTER TABLE members ADD COLUMN standing INTEGER NOT NULL DEFAULT 0;
    UPDATE members SET standing = 1 WHERE (dgroup, client) IN (SELECT dgroup, owner FROM streams);
    CREATE INDEX members_by_dgroup ON members (dgroup, client);
    CREATE TABLE owners (owner BLOB PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;
    INSERT INTO owners SELECT owner, sum(bytes) FROM streams GROUP BY owner;
    CREATE INDEX owners_by_bytes ON owners (bytes);
    DROP INDEX streams_by_bytes;
    CREATE INDEX streams_by_owner ON streams (owner, bytes);
    CREATE TRIGGER owner_begins AFTER INSERT ON streams BEGIN
        INSERT INTO owners VALUES (new.owner, new.bytes) ON CONFLICT (owner) DO UPDATE SET bytes = bytes + new.bytes;
    END;
    CREATE TRIGGER owner_changes AFTER UPDATE OF bytes ON streams BEGIN
        UPDATE owners SET bytes = bytes + new.bytes - old.bytes WHERE owner = new.owner;
    END;
    CREATE TRIGGER stream_ends AFTER DELETE ON streams BEGIN
        UPDATE storage SET bytes = bytes - old.bytes;
        UPDATE owners SET bytes = bytes - old.bytes WHERE owner = old.owner;
        DELETE FROM owners WHERE owner = old.owner AND NOT EXISTS (SELECT 1 FROM streams WHERE owner = old.owner);
    END;
";
