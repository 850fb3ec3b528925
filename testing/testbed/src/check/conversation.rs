//! The check that demos, simulations and benchmarks share: all members agree, and each has read every message once, in order.
//!
//! A run records what was sent in a [`Conversation`]. At the end, [`Conversation::check`] compares that with each member's history.
//! A message is identified by its sender and its body, so a sender must not send the same body twice.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
};

use mls_client::{Client, Error, GroupId, StoredMessage};

use super::Views;

/// Characters of a body that a fault quotes.
const QUOTED_CHARS: usize = 60;

/// Messages that are read from a client's store at once.
const PAGE: usize = 1000;

/// A message that was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    pub sender: Vec<u8>,
    pub body: Vec<u8>,
    /// The members that must show it. Others may, at most once. Empty for a message that may not have been accepted.
    pub entitled: BTreeSet<Vec<u8>>,
    /// The index in [`Conversation::said`] of a message that the sender had read before it sent this one.
    pub answers: Option<usize>,
}

/// A message in a member's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    pub sender: Vec<u8>,
    pub body: Vec<u8>,
    /// Only [`Order::Same`] looks at it.
    pub id: Option<Vec<u8>>,
}

impl From<StoredMessage> for Shown {
    fn from(message: StoredMessage) -> Self {
        Self { sender: message.sender, body: message.body, id: None }
    }
}

/// What each member shows, in the order in which it shows it, by client id.
pub type Histories = BTreeMap<Vec<u8>, Vec<Shown>>;

/// How much the order of the histories has to agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Each sender's messages are in the order sent, and an answer follows its question.
    Causal,
    /// In addition, any two members show the messages that they share in the same order and with the same ids.
    Same,
}

/// One broken promise. Messages are quoted as `sender: body`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("{0}")]
    Disagreement(String),
    #[error("the history of {member} cannot be read: {cause}")]
    Unreadable { member: String, cause: String },
    #[error("`{message}` was sent twice, so its copies cannot be told apart")]
    Ambiguous { message: String },
    #[error("{member} has not read `{message}`")]
    Missing { member: String, message: String },
    #[error("{member} shows `{message}` more than once")]
    Repeated { member: String, message: String },
    #[error("{member} shows `{message}`, which was never sent")]
    Invented { member: String, message: String },
    #[error("{member} shows `{later}` before `{earlier}`, which was sent first")]
    Shuffled { member: String, earlier: String, later: String },
    #[error("{member} shows the answer `{answer}` before the question `{question}`")]
    AnswerFirst { member: String, question: String, answer: String },
    #[error("{member} shows `{message}` without an id")]
    NoId { member: String, message: String },
    #[error("{member} shows `{message}` with the id of another message of that sender")]
    SharedId { member: String, message: String },
    #[error("{a} and {b} show `{message}` with different ids")]
    IdsDiffer { a: String, b: String, message: String },
    #[error("{a} and {b} show `{message}` in different places")]
    OrdersDiffer { a: String, b: String, message: String },
}

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Pairs of a message and a member entitled to it that were checked.
    pub readings: usize,
    pub faults: Vec<Fault>,
}

impl Verdict {
    pub fn holds(&self) -> bool {
        self.faults.is_empty()
    }

    /// Readings that have not happened, or not yet.
    pub fn missing(&self) -> usize {
        self.faults.iter().filter(|fault| matches!(fault, Fault::Missing { .. })).count()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} readings, {} faults", self.readings, self.faults.len())?;
        let mut first = self.faults.iter().take(crate::limits::MAX_REPORTED_VIOLATIONS);
        first.try_for_each(|fault| write!(f, "; {fault}"))
    }
}

/// Everything that was sent to one group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conversation {
    /// Each sender's messages are in the order in which it sent them. The order between senders means nothing.
    pub said: Vec<Said>,
}

/// Where a member shows each message, by its index in [`Conversation::said`].
type Places = Vec<Option<usize>>;

impl Conversation {
    /// Records a message, and returns its index.
    pub fn say(&mut self, sender: &[u8], body: impl Into<Vec<u8>>, entitled: BTreeSet<Vec<u8>>) -> usize {
        self.said.push(Said { sender: sender.to_vec(), body: body.into(), entitled, answers: None });
        self.said.len() - 1
    }

    /// Records a message that was sent after its sender had read the one with the index `question`.
    pub fn answer(
        &mut self,
        question: usize,
        sender: &[u8],
        body: impl Into<Vec<u8>>,
        entitled: BTreeSet<Vec<u8>>,
    ) -> usize {
        let index = self.say(sender, body, entitled);
        self.said[index].answers = Some(question);
        index
    }

    /// [`check`](Self::check) on the stores of real clients. Those that are active members must also be in one state.
    pub fn check_clients<'a>(
        &self,
        clients: impl IntoIterator<Item = &'a Client> + Clone,
        group: &GroupId,
        order: Order,
    ) -> Verdict {
        let disagreements = Views::of(clients.clone(), group).disagreements();
        let mut faults: Vec<_> = disagreements.into_iter().map(Fault::Disagreement).collect();
        let mut histories = Histories::new();
        for client in clients {
            let member = client.id().as_bytes();
            match history(client, group) {
                Ok(history) => drop(histories.insert(member.to_vec(), history)),
                Err(Error::UnknownGroup) => {}
                Err(error) => {
                    faults.push(Fault::Unreadable { member: name(member), cause: error.to_string() })
                }
            }
        }
        let verdict = self.check(&histories, order);
        faults.extend(verdict.faults);
        Verdict { faults, ..verdict }
    }

    /// Compares what was sent with what the members show. A member without a history has read nothing.
    pub fn check(&self, histories: &Histories, order: Order) -> Verdict {
        let mut verdict = Verdict::default();
        let faults = &mut verdict.faults;
        let mut indexes = HashMap::new();
        for (index, said) in self.said.iter().enumerate() {
            if indexes.insert((&said.sender[..], &said.body[..]), index).is_some() {
                faults.push(Fault::Ambiguous { message: self.quote(index) });
            }
        }
        let mut places = BTreeMap::new();
        for (member, history) in histories {
            let found = self.locate(member, history, &indexes, faults);
            self.check_causal_order(member, &found, faults);
            places.insert(member, found);
        }
        for (index, said) in self.said.iter().enumerate() {
            verdict.readings += said.entitled.len();
            let lacks = |member: &&Vec<u8>| places.get(member).is_none_or(|found| found[index].is_none());
            for member in said.entitled.iter().filter(lacks) {
                faults.push(Fault::Missing { member: name(member), message: self.quote(index) });
            }
        }
        if order == Order::Same {
            self.check_ids(histories, &places, faults);
            self.check_same_order(&places, faults);
        }
        verdict
    }

    fn locate(
        &self,
        member: &[u8],
        history: &[Shown],
        indexes: &HashMap<(&[u8], &[u8]), usize>,
        faults: &mut Vec<Fault>,
    ) -> Places {
        let mut places = vec![None; self.said.len()];
        for (place, Shown { sender, body, .. }) in history.iter().enumerate() {
            match indexes.get(&(&sender[..], &body[..])) {
                Some(&index) if places[index].is_none() => places[index] = Some(place),
                Some(_) => {
                    faults.push(Fault::Repeated { member: name(member), message: quote(sender, body) })
                }
                None => faults.push(Fault::Invented { member: name(member), message: quote(sender, body) }),
            }
        }
        places
    }

    fn check_causal_order(&self, member: &[u8], places: &Places, faults: &mut Vec<Fault>) {
        let mut previous = HashMap::new();
        for (index, said) in self.said.iter().enumerate().filter(|(index, _)| places[*index].is_some()) {
            let is_shown_later = |other: &usize| places[*other] > places[index];
            if let Some(earlier) = previous.insert(&said.sender, index).filter(is_shown_later) {
                let (earlier, later) = (self.quote(earlier), self.quote(index));
                faults.push(Fault::Shuffled { member: name(member), earlier, later });
            }
            if let Some(question) = said.answers.filter(is_shown_later) {
                let (question, answer) = (self.quote(question), self.quote(index));
                faults.push(Fault::AnswerFirst { member: name(member), question, answer });
            }
        }
    }

    fn check_ids(&self, histories: &Histories, places: &BTreeMap<&Vec<u8>, Places>, faults: &mut Vec<Fault>) {
        let mut owners = HashMap::new();
        for (index, said) in self.said.iter().enumerate() {
            let mut first = None;
            for (member, history) in histories {
                let Some(place) = places[member][index] else { continue };
                let Some(id) = &history[place].id else {
                    faults.push(Fault::NoId { member: name(member), message: self.quote(index) });
                    continue;
                };
                let (other, expected) = *first.get_or_insert((member, id));
                if id != expected {
                    faults.push(Fault::IdsDiffer {
                        a: name(other),
                        b: name(member),
                        message: self.quote(index),
                    });
                } else if *owners.entry((&said.sender, id)).or_insert(index) != index {
                    faults.push(Fault::SharedId { member: name(member), message: self.quote(index) });
                }
            }
        }
    }

    /// Compares every pair, because two members may share messages that a third one is not entitled to.
    fn check_same_order(&self, places: &BTreeMap<&Vec<u8>, Places>, faults: &mut Vec<Fault>) {
        for (number, (a, at_a)) in places.iter().enumerate() {
            for (b, at_b) in places.iter().skip(number + 1) {
                let shared =
                    (0..self.said.len()).filter_map(|index| Some((at_a[index]?, at_b[index]?, index)));
                let mut shared: Vec<_> = shared.collect();
                shared.sort_unstable();
                if let Some(pair) = shared.windows(2).find(|pair| pair[0].1 > pair[1].1) {
                    faults.push(Fault::OrdersDiffer {
                        a: name(a),
                        b: name(b),
                        message: self.quote(pair[1].2),
                    });
                }
            }
        }
    }

    fn quote(&self, index: usize) -> String {
        quote(&self.said[index].sender, &self.said[index].body)
    }
}

/// The whole history of `group` at `client`, in the order in which an app shows it.
pub fn history(client: &Client, group: &GroupId) -> Result<Vec<Shown>, Error> {
    let (mut history, mut before) = (Vec::new(), None);
    loop {
        let page = client.page(group, before, PAGE)?;
        let Some(oldest) = page.first() else { break };
        before = Some(oldest.seq);
        for message in page.into_iter().rev() {
            let id = client.message_id(group, message.seq)?.map(|id| id.0.to_vec());
            history.push(Shown { id, ..message.into() });
        }
    }
    history.reverse();
    Ok(history)
}

fn name(id: &[u8]) -> String {
    String::from_utf8_lossy(id).into_owned()
}

fn quote(sender: &[u8], body: &[u8]) -> String {
    format!(
        "{}: {}",
        name(sender),
        String::from_utf8_lossy(body).chars().take(QUOTED_CHARS).collect::<String>()
    )
}
