//! Checks that a diff leads from the timeline that a device has last shown to the current one.

use std::collections::BTreeMap;

use mls_client::{
    AnyGroupId,
    app::{Group, TimelineItem, TimelineQuery},
};

/// The last version and items of each group.
#[derive(Default)]
pub(super) struct Views(BTreeMap<AnyGroupId, (String, Vec<TimelineItem>)>);

impl Views {
    /// Returns false if the diff has asked for a reload.
    pub(super) fn check(&mut self, group: &Group, shown: &[TimelineItem]) -> bool {
        let mut query = TimelineQuery::default();
        query.limit = 1000;
        let (since, mut items) = self.0.remove(group.id()).unwrap_or_default();
        let diff = group.diff(&query, &since).unwrap();
        self.0.insert(group.id().clone(), (diff.version, shown.to_vec()));
        let Some(changes) = diff.changes else { return false };
        let is_named = |id: &String| changes.iter().any(|change| change.id == *id);
        items.retain(|item| !is_named(&item.id));
        for reply in items.iter_mut().filter(|item| item.reply_to.as_ref().is_some_and(is_named)) {
            *reply = group.item(&reply.id).unwrap().unwrap();
        }
        let mut following: BTreeMap<_, _> =
            changes.into_iter().filter_map(|change| Some((change.previous, change.item?))).collect();
        let (mut unchanged, mut previous) = (items.into_iter(), None);
        for expected in shown.iter().map(Some).chain([None]) {
            let item = following.remove(&previous).or_else(|| unchanged.next());
            assert_eq!(item.as_ref(), expected, "a diff of {} is wrong", group.id());
            previous = item.map(|item| item.id);
        }
        true
    }
}
