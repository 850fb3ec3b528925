//! A member who writes what the library would refuse to, and a stranger. The reference decides from the bytes what counts.

use mls_client::{
    AnyGroupId, MessageId, Rights,
    app::NewGroup,
    content::{self, Body, Content, Expiration, Part},
};

use super::{
    DISHONEST, PEOPLE, STRANGER,
    device::Deed,
    format,
    history::{History, attempt},
    holdings::Held,
    ledger::pair,
    now_ms,
    reference::Kind,
};

fn id_of(held: &Held) -> MessageId {
    MessageId(format::id_bytes(&held.said.id))
}

impl History<'_> {
    pub(super) async fn cheat(&mut self) {
        let at = self.devices_of(DISHONEST)[0];
        let is_open =
            |group: &&AnyGroupId| self.ledger.head(group).is_some_and(|head| head.has_person(DISHONEST));
        let Some(group) = self.pick(self.devices[at].has.groups.keys().filter(is_open)).cloned() else {
            return println!("{DISHONEST} is nowhere");
        };
        if let AnyGroupId::Logged(id) = &group
            && pair(&self.ledger.conversations[&group]).is_some()
        {
            println!("{DISHONEST} makes herself the admin of a direct conversation");
            let client = self.devices[at].app().client();
            attempt(async { Ok(client.set_member_rights(id, Rights::EVERYBODY).await?) }).await;
            self.observe();
        }
        let known =
            Vec::from_iter(self.devices[at].has.held.iter().filter(|held| held.said.group == group).cloned());
        (0..3).for_each(|_| self.forge(at, &group, &known));
    }

    /// The stranger invites somebody, and knows ids from the groups of others.
    pub(super) async fn intrude(&mut self) {
        let (at, victim) = (self.devices_of(STRANGER)[0], PEOPLE[self.draw(4)]);
        println!("{STRANGER} invites {victim}");
        let new = NewGroup {
            kind: self.kind(),
            members: vec![victim.into()],
            rights: Some(Rights::EVERYBODY),
            ..NewGroup::default()
        };
        let Some(group) = attempt(self.devices[at].app().create(new)).await else { return };
        self.observe();
        let held = &self.devices[self.devices_of(victim)[0]].has.held;
        let known = Vec::from_iter(held.iter().filter(|held| held.entry.is_some()).cloned());
        let large = format!("{} {}", self.text(), ".".repeat(50_000));
        println!("    {:?}", group.post(large).await);
        (0..4).for_each(|_| self.forge(at, group.id(), &known));
    }

    fn forge(&mut self, at: usize, group: &AnyGroupId, known: &[Held]) {
        let (text, me) = (self.text(), self.devices[at].name.clone());
        let recent = |is_meant: &dyn Fn(&Held) -> bool| {
            self.pick(known.iter().rev().filter(|held| is_meant(held)).take(6))
        };
        let others = recent(&|held| held.said.is_item() && held.said.sender != me).map(id_of);
        let own = recent(&|held| held.said.is_item() && held.said.sender == me).map(id_of);
        let action =
            recent(&|held| held.said.target().is_some() && !matches!(held.said.kind, Kind::Reaction { .. }))
                .map(id_of);
        let reaction = recent(&|held| matches!(held.said.kind, Kind::Reaction { .. })).map(id_of);
        let copy = |is_own: bool| {
            let original =
                recent(&|held| held.said.kind != Kind::Plain && (held.said.sender == me) == is_own);
            original.map(|held| Content::decode(&held.body).unwrap())
        };
        let salt = std::array::from_fn(|_| self.draw(256) as u8);
        let new = |part| Content::new(salt, me.as_bytes(), group, part);
        let (post, null) = (new(Part::text(Part::RENDER, &text)), new(Part::new(Part::RENDER, Body::Null)));
        let react = |text: &str| Content { in_reply_to: others, ..new(Part::text(Part::REACTION, text)) };
        let in_ms = |ms: u64| Some(Expiration::At(((now_ms() + ms) / 1000) as u32));
        let (what, content) = match self.draw(16) {
            0 => ("an edit of another's message", Content { replaces: others, ..post }),
            1 | 2 => ("a deletion of another's message", Content { replaces: others, ..null }),
            3 => (
                "a post in another's name",
                Content { sender_uri: Some(content::sender_uri(b"ann")), ..post },
            ),
            4 => ("a copy of another's message", copy(false).unwrap_or(post)),
            5..8 => ("a replay", copy(true).unwrap_or(post)),
            8 => ("an edit without a version", Content { replaces: own, ..post }),
            9 => {
                let extensions = [(format::VERSION.into(), vec![self.draw(3) as u8])].into();
                ("an edit with an old version", Content { replaces: own, extensions, ..post })
            }
            10 => ("an edit of an action", Content { replaces: action, ..post }),
            11 => ("a deletion of an action", Content { replaces: [action, reaction][self.draw(2)], ..null }),
            12 => (
                "a reaction that is none",
                react(&["two\nlines".into(), "x".repeat(65), "x".repeat(5000)][self.draw(3)]),
            ),
            13 => (
                "an expiring edit of nothing",
                Content { replaces: Some(MessageId([1; 32])), expires: in_ms(5000), ..post },
            ),
            14 => ("a post that expires too late", Content { expires: in_ms(2 * format::YEAR_MS), ..post }),
            _ => ("a post without URIs", Content { sender_uri: None, room_uri: None, ..post }),
        };
        let AnyGroupId::Logged(id) = group else { unreachable!() };
        let queued = self.devices[at].app().client().queue_content(id, &content, false);
        let said = format::mimi(group, &me, &content.encode(), now_ms());
        println!(
            "{me} in {}: {what}, {} {:?} {:.40}: {queued:?}",
            self.ledger.conversations[group], said.id, said.kind, said.text
        );
        self.devices[at].observe(self.service, &mut self.ledger, Deed::Wrote);
    }
}
