//! Finding a file in this store and in the others.

use bytes::Bytes;
use concordat_proto::files::v1::{FileState, Find, StoreResponse, store_request::Request};
use futures::future::join_all;

use super::{
    Files, Hash,
    damage::Check,
    exchange::{Peer, silent},
    record::{Record, wire_hash},
    refusal::Refusal,
    renewal::Renewal,
    site::Site,
    store::{State, Store},
};

/// Why a file is looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose<'a> {
    Read,
    Upload {
        /// Only a file that was stored before this time counts.
        before_ms: Option<u64>,
        renewal: Option<Renewal<'a>>,
    },
}

type Found = Result<State<(Peer, Record)>, Refusal>;

/// The most definite of several answers to `Find`.
fn best(hash: &Hash, answers: impl Iterator<Item = (Peer, StoreResponse)>) -> Found {
    let rank = |state| (state == FileState::Stored, state);
    let Some((peer, answer)) = answers.max_by_key(|(_, answer)| rank(answer.state())) else {
        return Ok(State::Unknown);
    };
    Ok(match answer.state() {
        FileState::Unspecified => State::Unknown,
        FileState::Pending => State::Pending,
        FileState::Deleted => State::Deleted,
        FileState::Crossing => State::Crossing,
        FileState::Stored => State::Stored((peer, Record { hash: *hash, ..Record::from_wire(answer.file)? })),
    })
}

impl Files {
    pub(super) async fn own_state(&self, hash: &Hash, purpose: Purpose<'_>) -> Result<State, Refusal> {
        let Some(store) = &self.store else { return Ok(State::Unknown) };
        store.drop_if_damaged(hash, Check::Header).await?;
        let Purpose::Upload { before_ms, renewal } = purpose else {
            return Ok(store.state_for_reader(hash).await?);
        };
        // The time decides between different people's uploads. An owner renews their own, whatever a site's clock says.
        let is_own = match renewal.filter(|_| before_ms.is_some()) {
            Some(renewal) => store.has_from_owner(&renewal.upload).await?,
            None => false,
        };
        let state = store.state_before(hash, before_ms.filter(|_| !is_own)).await?;
        let Some(renewal) = renewal else { return Ok(state) };
        self.renew(store, renewal, state).await
    }

    fn find(&self, hash: &Hash, purpose: Purpose<'_>) -> Request {
        let (before_ms, renewal) = match purpose {
            Purpose::Read => (None, None),
            Purpose::Upload { before_ms, renewal } => (before_ms, renewal),
        };
        Request::Find(Find {
            hash: hash.to_vec().into(),
            searched: self.store.as_ref().map(|store| store.bucket_id.clone()).unwrap_or_default(),
            before_ms,
            renewal: renewal.map(|renewal| renewal.upload.to_wire()),
            renewal_region: renewal.and_then(|renewal| renewal.region).map(Into::into),
            can_fetch: self.site.as_ref().is_some_and(Site::has_uplink),
            is_for_reader: Some(purpose == Purpose::Read),
        })
    }

    /// Asks every other store but those of sites. A file is unknown only if all have answered.
    pub(super) async fn search_cluster(&self, hash: &Hash, purpose: Purpose<'_>) -> Found {
        let all = self.forward(Bytes::new(), String::new(), self.find(hash, purpose)).await?;
        let is_incomplete = all.is_incomplete || all.responses.iter().any(|answer| answer.refusal.is_some());
        let answers = all.responses.into_iter().map(|answer| (Peer::Store(answer.store.clone()), answer));
        match best(hash, answers)? {
            State::Unknown if is_incomplete => Err(silent()),
            state => Ok(state),
        }
    }

    /// Asks the other stores that can be reached without a site's uplink.
    pub(super) async fn search_nearby(&self, hash: &Hash, purpose: Purpose<'_>) -> Found {
        let Some(site) = &self.site else { return self.search_cluster(hash, purpose).await };
        let answers = site.relay().same_site().into_iter().map(Peer::Neighbour).map(|peer| async move {
            self.ask(&peer, self.find(hash, purpose)).await.ok().map(|answer| (peer, answer))
        });
        best(hash, join_all(answers).await.into_iter().flatten())
    }

    pub(super) async fn answer_find(&self, store: &Store, find: Find) -> Result<StoreResponse, Refusal> {
        if !find.searched.is_empty() && find.searched == store.bucket_id {
            return Ok(StoreResponse::default());
        }
        let hash = wire_hash(&find.hash)?;
        let upload = find.renewal.clone().map(|upload| Record::from_wire(Some(upload))).transpose()?;
        // It becomes a part of a file's name.
        let region = find.renewal_region.as_deref().filter(|region| !region.contains('/'));
        let renewal = upload.map(|upload| Renewal { upload: Record { hash, ..upload }, region });
        let purpose = if find.is_for_reader() {
            Purpose::Read
        } else {
            Purpose::Upload { before_ms: find.before_ms, renewal }
        };
        // Read first, so that a fetch that ends meanwhile shows in one of the two.
        let is_fetching = self.site.as_ref().is_some_and(|site| site.is_fetching(&hash));
        let mut state = self.own_state(&hash, purpose).await?;
        // An older gateway may be asking for a reader.
        if state == State::Unknown
            && find.is_for_reader.is_none()
            && store.state_for_reader(&hash).await? != state
        {
            state = State::Pending;
        }
        let (state, file) = match state {
            State::Unknown if !is_fetching => (FileState::Unspecified, None),
            State::Unknown | State::Pending => (FileState::Pending, None),
            State::Deleted => (FileState::Deleted, None),
            State::Crossing => (FileState::Crossing, None),
            State::Stored(record) => (FileState::Stored, Some(record.to_wire())),
        };
        Ok(StoreResponse { state: state.into(), file, ..Default::default() })
    }
}
