//! Gateways that are sites: they accept messages in every mode, report their queue part by part with the handshakes ahead, and
//! acknowledge a promise once the entries from before it are recorded.

use group_log::fork::{Answer, BranchEntry, Command, Mode, Report, ReportPart, SiteRefusal, SiteRules};

use super::{
    acts::Act,
    world::{Checked, It, Kind, Mask, World, bit, bits, gateway_id},
};

/// What a site sends next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The oldest commit that was not sent.
    Handshake,
    /// The oldest message that was not sent.
    One,
    /// As many messages as one report takes.
    Many,
}

impl World {
    pub fn is_site(&self, g: usize) -> bool {
        self.rules.sites >> g & 1 == 1
    }

    pub fn messages(&self) -> Mask {
        (1..self.ents.len()).filter(|index| !self.is_commit(*index)).map(|index| 1 << index).sum()
    }

    /// The entries that the gateway's log does not record, in the order of their arrival.
    pub fn queue(&self, g: usize) -> Vec<usize> {
        let reports = self.gateways[g].tree.reports(self.view_of(g), gateway_id(g)).expect("in memory");
        reports.iter().flat_map(|report| &report.entries).map(|entry| self.index_of(&entry.id())).collect()
    }

    /// The gateway has every message that the author of this entry had read or sent. Clients, relays and uploads see to that.
    pub fn is_next_at(&self, g: usize, index: usize) -> bool {
        let gateway = &self.gateways[g];
        self.ents[index].after & !gateway.tree_mask & !self.recorded_at(gateway.view as usize) == 0
    }

    pub fn site_admits(&self, g: usize, index: usize, promised: u64) -> bool {
        let gateway = &self.gateways[g];
        let removal = self.log[..gateway.view as usize].iter().rev().find_map(|item| match item {
            It::Commit(commit) if matches!(self.ents[*commit as usize].kind, Kind::Remove(_)) => {
                Some(*commit)
            }
            _ => None,
        });
        let rules = SiteRules::new(removal.map_or(0, |commit| self.epoch(commit)), 250);
        let (view, entry) = (self.view_of(g), &self.ents[index].entry);
        let admitted = rules.admit(&gateway.tree, view, promised, entry).expect("in memory");
        if let Err(SiteRefusal::RemovalPending { commit }) = &admitted {
            let pending = SiteRules::pending_removals(&gateway.tree, view, &entry.parent).expect("in memory");
            let removes = &gateway.tree.get(commit).expect("a commit of the tree").facts.removes;
            assert!(
                removes.iter().any(|leaf| pending.contains(leaf)),
                "a site demands a removal that it does not list"
            );
        }
        admitted.is_ok()
    }

    /// A site must not accept a message that somebody can read whose removal it knows to be certain or pending.
    pub fn check_no_known_removal(&self, g: usize, index: usize) -> Checked {
        if self.is_commit(index) {
            return Ok(());
        }
        let gateway = &self.gateways[g];
        let head = self.head_at(gateway.view as usize);
        let readers = self.members(self.parent(index)) & 7;
        let mut removed = !self.members(head);
        for commit in bits(gateway.tree_mask | self.dead_at(gateway.view as usize)) {
            let ent = &self.ents[commit];
            let is_pending = !bit(self.recorded_at(gateway.view as usize), commit);
            let is_owed = |who: u8| {
                bits(who.into()).any(|member| {
                    self.view_of(g).state().owed.iter().any(|leaf| Some(*leaf) == self.leaf(member, 0))
                })
            };
            match ent.kind {
                Kind::Remove(who) if is_owed(who) => removed |= who,
                Kind::Remove(who)
                    if is_pending && ent.author < 3 && self.members(head) >> ent.author & 1 == 1 =>
                {
                    removed |= who
                }
                _ => {}
            }
        }
        match readers & removed {
            0 => Ok(()),
            who => Err(format!("REMOVED: site {g} accepts {index}, which {who:b} can read")),
        }
    }

    /// Messages that are new in the log, in its order, must come after those that their authors had read or sent.
    pub fn check_order(&self, new: &[usize]) -> Checked {
        let mut recorded = self.recorded();
        for index in new {
            let overtaken = self.ents[*index].after & !recorded;
            if overtaken != 0 {
                return Err(format!("OVERTAKEN: {index} is recorded before {overtaken:b}"));
            }
            recorded |= 1 << index;
        }
        Ok(())
    }

    pub fn site_acts(&self, g: usize, acts: &mut Vec<Act>) {
        let gateway = &self.gateways[g];
        let parts =
            [Part::Handshake, Part::One, Part::Many].map(|part| (part, self.next_part(g, part).len()));
        acts.extend(
            parts
                .iter()
                .filter(|(part, entries)| *entries > usize::from(*part == Part::Many))
                .map(|(part, _)| Act::Drain(g as u8, *part)),
        );
        if self.collecting() && !self.reported_by(g) && parts[0].1 == 0 {
            acts.push(Act::Drain(g as u8, Part::Handshake));
        }
        let is_news = |item: &It| !matches!(item, It::Stable(_) | It::App(_));
        if self
            .log
            .get(gateway.promised as usize..gateway.view as usize)
            .is_some_and(|items| items.iter().any(is_news))
        {
            acts.push(Act::Promise(g as u8));
        }
    }

    /// Nothing that may depart from before the promise is left to be recorded.
    pub fn is_covered(&self, g: usize) -> bool {
        let gateway = &self.gateways[g];
        let unrecorded = gateway.before_promise & !self.recorded_at(gateway.view as usize);
        matches!(gateway.machine.mode(), Mode::Ordered | Mode::Reconciling)
            && (unrecorded == 0 || !self.rules.report_before_ack)
    }

    pub fn promise(&mut self, g: usize) {
        let gateway = &mut self.gateways[g];
        (gateway.promised, gateway.durable) = (gateway.promised.max(gateway.view), gateway.view);
        gateway.before_promise = gateway.tree_mask;
    }

    fn unsent(&self, g: usize) -> impl Iterator<Item = usize> {
        let sent = self.gateways[g].sent;
        self.queue(g).into_iter().filter(move |index| !bit(sent, *index))
    }

    fn next_part(&self, g: usize, part: Part) -> Vec<BranchEntry> {
        let mut next = ReportPart::new(if part == Part::Many { usize::MAX } else { 0 });
        let lane: Vec<_> = match part {
            Part::Handshake => self.unsent(g).filter(|index| self.is_commit(*index)).collect(),
            // Messages wait until the log has the commits before them.
            _ => {
                let messages = self.queue(g).into_iter().take_while(|index| !self.is_commit(*index));
                messages.filter(|index| !bit(self.gateways[g].sent, *index)).collect()
            }
        };
        for index in lane {
            if !next.push(self.view_of(g), &self.ents[index].entry).expect("in memory") {
                break;
            }
        }
        next.into_entries()
    }

    /// Sends a part and hears the answer.
    pub fn drain(&mut self, g: usize, part: Part) -> Checked {
        let entries = self.next_part(g, part);
        self.gateways[g].sent |= self.mask_of(&entries.iter().map(BranchEntry::id).collect::<Vec<_>>());
        let complete = !self.unsent(g).any(|index| self.is_commit(index));
        match self.command(Command::Report(Report { gateway: gateway_id(g), entries, complete }))? {
            Answer::Reported { .. } => Ok(()),
            other => Err(format!("REPORT: not taken in: {other:?}")),
        }
    }

    pub fn drain_all(&mut self, g: usize) -> Checked {
        loop {
            let part =
                if self.unsent(g).any(|index| self.is_commit(index)) { Part::Handshake } else { Part::Many };
            self.drain(g, part)?;
            if [Part::Handshake, Part::Many].iter().all(|part| self.next_part(g, *part).is_empty()) {
                return Ok(());
            }
        }
    }
}
