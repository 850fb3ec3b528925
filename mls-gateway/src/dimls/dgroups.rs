//! The DGroups in the store: who created each, who takes part in it, and when it is deleted.
//!
//! No member deletes a DGroup for the others. Each leaves it, and it is deleted when all have left who had joined. A member's standing only
//! rises, so gateways merge what they know in any order. If one that was cut off knows of a member that has joined and not left, the
//! DGroup exists again: nobody loses a group over what others did without knowing of them.

use bytes::Bytes;
use group_log::{
    ClientId,
    dimls::{DgroupId, Setup},
    person::{DEVICE_MARK, person_of},
};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    limits::{CLIENT_DGROUPS_MAX, DGROUPS_MAX, LISTED_BYTES_MAX, LISTED_MAX, UNATTRIBUTED_DGROUPS_MAX},
    store::StoreError,
};

/// What a member has done in a DGroup. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The setup names it, which anybody can make a setup do.
    Named = 0,
    /// It has created the DGroup at some gateway, or written in it.
    Joined = 1,
    Left = 2,
}

impl Standing {
    fn stored(number: u8) -> Result<Self, StoreError> {
        let all = [Self::Named, Self::Joined, Self::Left];
        all.get(usize::from(number)).copied().ok_or(StoreError::Damaged("a member's standing"))
    }
}

/// What a gateway knows of a DGroup, its streams aside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dgroup {
    pub setup: Setup,
    /// Whose quota it counts against. Not known if it comes from a gateway or a store that did not record that.
    pub creator: Option<ClientId>,
    /// In the order of the setup's members.
    pub standings: Vec<Standing>,
}

impl Dgroup {
    /// Of which nothing but the setup is known.
    pub fn named(setup: Setup) -> Self {
        Self { standings: vec![Standing::Named; setup.members().len()], setup, creator: None }
    }

    /// This DGroup with one member in another standing.
    #[must_use]
    pub fn with(mut self, member: &ClientId, standing: Standing) -> Self {
        if let Some(number) = self.setup.number(member) {
            self.standings[number] = standing;
        }
        self
    }

    pub fn is_deleted(&self) -> bool {
        self.standings.contains(&Standing::Left) && !self.standings.contains(&Standing::Joined)
    }
}

/// Who says something of a DGroup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Client,
    Gateway,
}

pub(super) fn setup(db: &Connection, id: &DgroupId) -> Result<Option<Setup>, StoreError> {
    let mut query = db.prepare_cached("SELECT setup FROM dgroups WHERE id = ?1")?;
    let bytes: Option<Vec<u8>> = query.query_row([id.0], |row| row.get(0)).optional()?;
    bytes.map(|bytes| Setup::decode(&bytes).map_err(|_| StoreError::Damaged("a setup"))).transpose()
}

pub(super) fn load(db: &Connection, id: &DgroupId) -> Result<Option<Dgroup>, StoreError> {
    let Some(setup) = setup(db, id)? else { return Ok(None) };
    let mut query = db.prepare_cached("SELECT creator FROM states WHERE dgroup = ?1")?;
    let creator = ClientId::new(query.query_row([id.0], |row| row.get::<_, Vec<u8>>(0))?).ok();
    // Blobs sort as the members of a setup do.
    let mut query = db.prepare_cached("SELECT standing FROM members WHERE dgroup = ?1 ORDER BY client")?;
    let standings = query.query_map([id.0], |row| row.get(0))?.map(|number| Standing::stored(number?));
    let standings = standings.collect::<Result<Vec<_>, _>>()?;
    if standings.len() != setup.members().len() {
        return Err(StoreError::Damaged("the members of a DGroup"));
    }
    Ok(Some(Dgroup { setup, creator, standings }))
}

/// A member's standing, and whether the DGroup is deleted. Nothing for a stranger, or a DGroup that is not known.
pub(super) fn standing(
    db: &Connection,
    id: &DgroupId,
    member: &ClientId,
) -> Result<Option<(Standing, bool)>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT standing, deleted FROM members JOIN states USING (dgroup) WHERE dgroup = ?1 AND client = ?2",
    )?;
    let found = query.query_row(params![id.0, member.as_bytes()], |row| Ok((row.get(0)?, row.get(1)?)));
    found.optional()?.map(|(number, is_deleted)| Ok((Standing::stored(number)?, is_deleted))).transpose()
}

/// Merges `news` into what is known. Returns whether there is anything to tell other gateways. Nothing is written if a quota refuses it.
pub(super) fn merge(db: &Connection, news: &Dgroup, source: Source, mark: u64) -> Result<bool, StoreError> {
    let id = news.setup.id();
    let known = load(db, &id)?;
    let mut merged = news.clone();
    if let Some(known) = &known {
        merged.standings.iter_mut().zip(&known.standings).for_each(|(own, known)| *own = (*known).max(*own));
        let is_news_of_leaving =
            |(merged, told): (&Standing, &Standing)| *merged == Standing::Left && merged != told;
        // A gateway that has missed a member's leaving is told again.
        let is_behind =
            source == Source::Gateway && merged.standings.iter().zip(&news.standings).any(is_news_of_leaving);
        if merged.standings == known.standings && !is_behind {
            return Ok(false);
        }
    }
    match (known.as_ref().is_some_and(|known| !known.is_deleted()), merged.is_deleted()) {
        // Kept, it would go from gateway to gateway for ever, each pushing out another one.
        (false, true) if known.is_none() => return Ok(false),
        (false, false) => begin(db, &id, news, source, mark)?,
        _ => {}
    }
    let mut put = db.prepare_cached(
        "INSERT INTO members (client, dgroup, standing) VALUES (?1, ?2, ?3)
         ON CONFLICT (client, dgroup) DO UPDATE SET standing = excluded.standing",
    )?;
    for (number, (member, standing)) in merged.setup.members().iter().zip(&merged.standings).enumerate() {
        if known.as_ref().is_none_or(|known| known.standings[number] != *standing) {
            put.execute(params![member.as_bytes(), id.0, *standing as u8])?;
        }
    }
    let mut put = db.prepare_cached("UPDATE states SET changed = ?2, deleted = ?3 WHERE dgroup = ?1")?;
    put.execute(params![id.0, mark, merged.is_deleted()])?;
    if merged.is_deleted() {
        delete(db, &id)?;
    }
    Ok(true)
}

/// Notes that a member has a stream. Returns whether its items are kept: not in a DGroup that is deleted and stays so.
pub(super) fn writes(
    db: &Connection,
    id: &DgroupId,
    owner: &ClientId,
    mark: u64,
) -> Result<bool, StoreError> {
    match standing(db, id, owner)? {
        Some((Standing::Named, _)) => {
            let Some(known) = load(db, id)? else { return Ok(false) };
            let news = Dgroup { creator: Some(owner.clone()), ..known.with(owner, Standing::Joined) };
            match merge(db, &news, Source::Gateway, mark) {
                Err(StoreError::Full | StoreError::TooManyDgroups) => Ok(false),
                merged => merged,
            }
        }
        standing => Ok(standing.is_some_and(|(_, is_deleted)| !is_deleted)),
    }
}

/// Makes room for a DGroup that is new, or was deleted.
fn begin(db: &Connection, id: &DgroupId, news: &Dgroup, source: Source, mark: u64) -> Result<(), StoreError> {
    let creator = news.creator.as_ref().map_or(&[][..], ClientId::as_bytes);
    let quota = match (&news.creator, source) {
        (None, _) => UNATTRIBUTED_DGROUPS_MAX,
        (Some(_), Source::Client) => CLIENT_DGROUPS_MAX,
        // A client near its quota may have created some at two gateways that had not met yet.
        (Some(_), Source::Gateway) => 2 * CLIENT_DGROUPS_MAX,
    };
    // Of all its person's devices, whose names are ASCII.
    let person = person_of(creator);
    let [first, last] = [0, 0x7f].map(|byte| [person, DEVICE_MARK.as_bytes(), &[byte]].concat());
    let mut count = db.prepare_cached(
        "SELECT (SELECT count(*) FROM states WHERE deleted = 0 AND creator = ?1)
              + (SELECT count(*) FROM states WHERE deleted = 0 AND creator BETWEEN ?2 AND ?3)",
    )?;
    if count.query_row([person, &first, &last], |row| row.get::<_, u64>(0))? >= quota {
        return Err(StoreError::TooManyDgroups);
    }
    let mut count = db.prepare_cached("SELECT count(*) FROM states WHERE deleted = 0")?;
    if count.query_row([], |row| row.get::<_, u64>(0))? >= DGROUPS_MAX {
        return Err(StoreError::Full);
    }
    let setup = news.setup.encode();
    db.execute(
        "INSERT OR REPLACE INTO dgroups (id, setup, mark) VALUES (?1, ?2, ?3)",
        params![id.0, setup, mark],
    )?;
    db.execute(
        "INSERT OR REPLACE INTO states (dgroup, creator, setup_bytes, changed, deleted) VALUES (?1, ?2, ?3, ?4, 0)",
        params![id.0, creator, setup.len(), mark],
    )?;
    Ok(())
}

/// Deletes the streams. Setup and standings stay, for gateways that are away: as many of each creator and in all as may exist.
fn delete(db: &Connection, id: &DgroupId) -> Result<(), StoreError> {
    db.execute("DELETE FROM items WHERE dgroup = ?1", [id.0])?;
    db.execute("DELETE FROM streams WHERE dgroup = ?1", [id.0])?;
    let of_creator = "SELECT dgroup FROM states WHERE deleted = 1 AND creator = (SELECT creator FROM states WHERE dgroup = ?1)
                      ORDER BY changed DESC LIMIT 1 OFFSET ?2";
    let of_all = "SELECT dgroup FROM states WHERE deleted = 1 AND dgroup != ?1 ORDER BY changed DESC LIMIT 1 OFFSET ?2";
    for (query, kept) in [(of_creator, CLIENT_DGROUPS_MAX), (of_all, DGROUPS_MAX)] {
        let oldest: Option<[u8; 32]> =
            db.query_row(query, params![id.0, kept], |row| row.get(0)).optional()?;
        if let Some(oldest) = oldest {
            db.execute("DELETE FROM dgroups WHERE id = ?1", [oldest])?;
            db.execute("DELETE FROM states WHERE dgroup = ?1", [oldest])?;
            db.execute("DELETE FROM members WHERE dgroup = ?1", [oldest])?;
        }
    }
    Ok(())
}

/// The setups of the DGroups that a client may use. If they do not fit into one answer, each creator gets an equal share of it, so that
/// nobody hides another's group behind many of their own.
pub(super) fn listed(db: &Connection, client: &ClientId) -> Result<Vec<Bytes>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT dgroup FROM members JOIN states USING (dgroup) WHERE client = ?1 AND standing != 2 AND deleted = 0
         ORDER BY sum(setup_bytes) OVER (PARTITION BY creator ORDER BY standing DESC, changed DESC, dgroup), dgroup LIMIT ?2",
    )?;
    let mut read = db.prepare_cached("SELECT setup FROM dgroups WHERE id = ?1")?;
    let (mut setups, mut bytes) = (Vec::new(), 0);
    for id in query.query_map(params![client.as_bytes(), LISTED_MAX], |row| row.get::<_, [u8; 32]>(0))? {
        let setup: Vec<u8> = read.query_row([id?], |row| row.get(0))?;
        bytes += setup.len();
        if bytes > LISTED_BYTES_MAX {
            break;
        }
        setups.push(setup.into());
    }
    Ok(setups)
}

/// DGroups that began or changed after one mark, up to another. Each is told where it began, too, so before any of its streams.
pub(super) fn changed(db: &Connection, after: u64, to: u64) -> Result<Vec<Dgroup>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT id FROM dgroups WHERE mark > ?1 AND mark <= ?2
         UNION SELECT dgroup FROM states WHERE changed > ?1 AND changed <= ?2",
    )?;
    let ids = query.query_map([after, to], |row| row.get(0))?;
    ids.map(|id| load(db, &DgroupId(id?))?.ok_or(StoreError::Damaged("a state without its DGroup"))).collect()
}
