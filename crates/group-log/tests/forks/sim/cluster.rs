//! Commands to the cluster, and a follower that computes everything again.

use std::rc::Rc;

use group_log::{
    Content, EntryId, Submission,
    fork::{
        self, Answer, BranchEntry, Command, CommitFacts, Item, LogEntry, Mark, MemoryFork, PrunedEntry,
        Recorded, Report, ReportPart,
    },
};

use super::world::{Checked, Ent, It, Mask, World, bits, gateway_id, group_id};

impl World {
    /// Gives a command to the cluster, and checks everything that must hold about what it appends.
    pub fn command(&mut self, command: Command) -> Result<Answer, String> {
        let before = self.cluster.current().map_or(0, |head| head.seq);
        let answer = Rc::make_mut(&mut self.cluster).apply(&command);
        let after = self.cluster.current().map_or(0, |head| head.seq);
        for seq in before + 1..=after {
            self.follow(seq)?;
        }
        let follower = self.views.last().expect("the create is there");
        let (ours, theirs) = (self.cluster.state(), follower.state());
        let same = (&ours.owed, ours.members, ours.stable, ours.stable_epoch, &ours.pending_marks)
            == (&theirs.owed, theirs.members, theirs.stable, theirs.stable_epoch, &theirs.pending_marks);
        if !same
            || self.cluster.current() != follower.current()
            || self.cluster.members() != follower.members()
        {
            return Err(format!("FOLLOWER: the log says something else: {ours:?} {theirs:?}"));
        }
        if let Some(ent) =
            self.ents[1..].iter().find(|ent| self.cluster.verdict(&ent.id) != follower.verdict(&ent.id))
        {
            return Err(format!("FOLLOWER: another verdict about {:?}", ent.id));
        }
        Ok(answer)
    }

    pub(super) fn follow(&mut self, seq: u64) -> Checked {
        let (_, record, item) = self.cluster.items(seq).next().expect("it was just appended");
        let id = record.id;
        let in_order = match item {
            Item::Content(Content::Application { .. }) => vec![self.index_of(&id)],
            Item::Mark(Mark::Side { ids, .. } | Mark::Late { ids }) => {
                ids.iter().map(|id| self.index_of(id)).collect()
            }
            _ => Vec::new(),
        };
        self.check_order(&in_order)?;
        let item = match item {
            Item::Content(Content::Create(_)) => None,
            Item::Content(Content::Commit(_)) => Some(It::Commit(self.index_of(&id) as u8)),
            Item::Content(_) => Some(It::App(self.index_of(&id) as u8)),
            Item::Mark(Mark::Side { ids, .. }) => Some(It::Side(self.mask_of(ids))),
            Item::Mark(Mark::Late { ids }) => Some(It::Late(self.mask_of(ids))),
            Item::Mark(Mark::Stable { position }) => Some(It::Stable((*position - 1) as u8)),
        };
        let new: Mask = match item {
            Some(It::Commit(index) | It::App(index)) => 1 << index,
            Some(It::Side(ids) | It::Late(ids)) => ids,
            _ => 0,
        };
        if new & self.recorded() != 0 {
            return Err(format!("TWICE: {:b} is recorded again", new & self.recorded()));
        }
        if let Some(It::Commit(index)) = item
            && self.parent(index as usize) != self.head()
        {
            return Err(format!("ORDER: commit {index} does not follow head {}", self.head()));
        }
        let facts = match item {
            None => self.ents[0].entry.facts.clone(),
            Some(It::Commit(index)) => self.ents[index as usize].entry.facts.clone(),
            _ => CommitFacts::default(),
        };
        let entry = self.cluster.log_entry(seq, facts).expect("it was just appended");
        let mut view = self.views.last().map_or_else(MemoryFork::new, |view| (**view).clone());
        self.follow_pruned(&view, &entry, id)?;
        view.follow(&group_id(), &entry).map_err(|error| format!("FOLLOWER: {error}"))?;
        Rc::make_mut(&mut self.views).push(Rc::new(view));
        self.log.extend(item);
        Ok(())
    }

    /// Whoever gets an entry without its payload comes to the same state.
    fn follow_pruned(&self, view: &MemoryFork, entry: &LogEntry, id: EntryId) -> Checked {
        let verdict = |body: &BranchEntry| match self.cluster.verdict(&body.id()) {
            Some(Recorded::Dead(dead)) => Some(dead),
            _ => None,
        };
        let mut bare = LogEntry { bodies: Vec::new(), ..entry.clone() };
        match &mut bare.item {
            Item::Content(Content::Commit(commit)) => commit.message.clear(),
            Item::Content(Content::Application { message }) => message.clear(),
            _ => {}
        }
        let pruned = PrunedEntry::new(bare, id, entry.bodies.iter().filter_map(verdict).collect());
        let (with, without) = (fork::follow(view, &group_id(), entry), fork::follow_pruned(view, &pruned));
        if with == without { Ok(()) } else { Err(format!("PRUNED: {without:?} in place of {with:?}")) }
    }

    pub fn submission(&self, index: usize) -> Command {
        let Ent { parent, entry, .. } = &self.ents[index];
        let submission = Submission {
            group_id: group_id(),
            author: entry.author.clone(),
            epoch: self.epoch(*parent),
            parent_state_id: Some(entry.parent),
            content: entry.content.clone(),
        };
        Command::Submit { submission, facts: entry.facts.clone() }
    }

    pub fn report(&mut self, gateway: usize, entries: Mask) -> Checked {
        let (mut parts, mut part) = (Vec::new(), ReportPart::new(usize::MAX));
        for entry in bits(entries).map(|index| &self.ents[index].entry) {
            while !part.push(self.view_of(gateway), entry).expect("in memory") {
                parts.push((std::mem::replace(&mut part, ReportPart::new(usize::MAX)), false));
            }
        }
        for (part, complete) in parts.into_iter().chain([(part, true)]) {
            let report = Report { gateway: gateway_id(gateway), entries: part.into_entries(), complete };
            match self.command(Command::Report(report))? {
                Answer::Reported { .. } => {}
                other => return Err(format!("REPORT: not taken in: {other:?}")),
            }
        }
        Ok(())
    }
}
