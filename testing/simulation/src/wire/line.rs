//! A thin line between the gateways of one site and all other servers. In each direction it carries one segment at a time, and the
//! connections that have something to send take turns.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use super::{CLIENTS, Event, Packet, Party, State, Way, Wire};
use crate::machine;

/// What one segment carries at most.
pub(super) const SEGMENT_BYTES: usize = 1400;
/// The headers of IP and TCP, which take time on the line and are not counted as traffic.
const HEADER_BYTES: usize = 52;

/// How far back [`Wire::recent_traffic`] looks.
const RECENT: Duration = Duration::from_secs(10);

/// What a line is like, in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quality {
    /// Without the time that a segment waits and is transmitted.
    pub round_trip: Duration,
    /// Bits a second, in thousands.
    pub kbits: u32,
}

impl Quality {
    /// How long so many bytes occupy one direction.
    pub fn takes(self, bytes: usize) -> Duration {
        Duration::from_micros(bytes as u64 * 8_000 / u64::from(self.kbits))
    }
}

/// Bytes that a line has carried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// From the site.
    pub outbound: usize,
    /// To the site.
    pub inbound: usize,
}

impl std::ops::Sub for Traffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self { outbound: self.outbound - earlier.outbound, inbound: self.inbound - earlier.inbound }
    }
}

/// The number of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LineId(usize);

/// One direction of a line: 0 is outbound.
#[derive(Clone, Copy)]
pub(super) struct Direction(LineId, usize);

pub(super) struct Line {
    site: BTreeSet<Party>,
    quality: Quality,
    is_up: bool,
    /// Segments leave in the order in which they were written, whatever their connection.
    has_one_queue: bool,
    transmitters: [Transmitter; 2],
}

#[derive(Default)]
struct Transmitter {
    /// The pipes that have something to send. The first one is being served.
    turns: VecDeque<u64>,
    is_busy: bool,
    bytes: usize,
    /// When it sent its last segments, and their lengths.
    recent: VecDeque<(Duration, usize)>,
}

impl Wire {
    /// From now on these parties reach other servers only over one line. Clients reach all as before.
    pub fn add_line(&self, site: BTreeSet<Party>, quality: Quality) -> LineId {
        self.change(|state| {
            state.lines.push(Line {
                site,
                quality,
                is_up: true,
                has_one_queue: false,
                transmitters: Default::default(),
            });
            LineId(state.lines.len() - 1)
        })
    }

    /// Like [`add_line`](Self::add_line), but connections do not take turns: each waits behind all that the others have written.
    pub fn add_line_with_one_queue(&self, site: BTreeSet<Party>, quality: Quality) -> LineId {
        let id = self.add_line(site, quality);
        self.change(|state| state.lines[id.0].has_one_queue = true);
        id
    }

    /// Takes a line down or brings it back. Nobody is notified, and no connection breaks.
    pub fn set_line(&self, id: LineId, is_up: bool) {
        self.change(|state| {
            state.lines[id.0].is_up = is_up;
            if is_up {
                let site = state.lines[id.0].site.clone();
                for (from, to) in state.pairs(|from, to| crosses(&site, from, to)) {
                    state.resume(from, to);
                }
                (0..2).for_each(|direction| state.transmit(Direction(id, direction)));
            }
        });
    }

    /// Breaks all connections over a line, and drops what they have not delivered. New ones can be made.
    pub fn reset_line(&self, id: LineId) {
        self.change(|state| {
            let site = &state.lines[id.0].site;
            let pipes = state.pipes.iter_mut().filter(|(_, pipe)| crosses(site, pipe.from, pipe.to));
            let broken: Vec<u64> = pipes
                .map(|(id, pipe)| {
                    pipe.under_way.clear();
                    *id
                })
                .collect();
            broken.into_iter().for_each(|id| state.break_pipe(id));
        });
    }

    /// What a line has carried so far.
    pub fn traffic(&self, id: LineId) -> Traffic {
        let [outbound, inbound] =
            self.change(|state| state.lines[id.0].transmitters.each_ref().map(|it| it.bytes));
        Traffic { outbound, inbound }
    }

    /// What a line has carried in the last ten seconds.
    pub fn recent_traffic(&self, id: LineId) -> Traffic {
        let recent = |transmitter: &mut Transmitter| {
            transmitter.forget_old();
            transmitter.recent.iter().map(|(_, bytes)| bytes).sum()
        };
        let [outbound, inbound] = self.change(|state| state.lines[id.0].transmitters.each_mut().map(recent));
        Traffic { outbound, inbound }
    }
}

impl Transmitter {
    fn forget_old(&mut self) {
        let old = self.recent.partition_point(|(at, _)| *at + RECENT < machine::now());
        self.recent.drain(..old);
    }
}

fn crosses(site: &BTreeSet<Party>, from: Party, to: Party) -> bool {
    from != CLIENTS && to != CLIENTS && site.contains(&from) != site.contains(&to)
}

impl State {
    /// The line between two parties, if there is one.
    pub(super) fn line(&self, from: Party, to: Party) -> Option<Direction> {
        let id = self.lines.iter().position(|line| crosses(&line.site, from, to))?;
        Some(Direction(LineId(id), self.lines[id].site.contains(&to).into()))
    }

    pub(super) fn is_up(&self, Direction(id, _): Direction) -> bool {
        self.lines[id.0].is_up
    }

    pub(super) fn way_of(&self, Direction(id, _): Direction) -> Way {
        let round_trip = self.lines[id.0].quality.round_trip;
        Way { delay: round_trip / 2, jitter: round_trip / 50 }
    }

    /// Queues a packet of a pipe behind its earlier ones.
    pub(super) fn enqueue(&mut self, direction: Direction, id: u64, packet: Packet) {
        let Some(pipe) = self.pipes.get_mut(&id) else { return };
        pipe.unsent.push_back(packet);
        let has_one_queue = self.lines[direction.0.0].has_one_queue;
        let turns = &mut self.transmitter(direction).turns;
        if has_one_queue || !turns.contains(&id) {
            turns.push_back(id);
        }
        self.transmit(direction);
    }

    /// The transmitter has sent the segment that it began, unless the line went down meanwhile.
    pub(super) fn transmitted(&mut self, direction: Direction) {
        self.transmitter(direction).is_busy = false;
        if !self.is_up(direction) {
            return;
        }
        if let Some(id) = self.transmitter(direction).turns.pop_front()
            && let Some(packet) = self.pipes.get_mut(&id).and_then(|pipe| pipe.unsent.pop_front())
        {
            let has_one_queue = self.lines[direction.0.0].has_one_queue;
            let transmitter = self.transmitter(direction);
            transmitter.bytes += packet.len();
            transmitter.forget_old();
            transmitter.recent.push_back((machine::now(), packet.len()));
            if !has_one_queue {
                transmitter.turns.push_back(id);
            }
            self.launch(id, packet);
        }
        self.transmit(direction);
    }

    /// Begins the next segment, if the line is free.
    fn transmit(&mut self, direction: Direction) {
        while self.is_up(direction) && !self.transmitter(direction).is_busy {
            let Some(id) = self.transmitter(direction).turns.front().copied() else { return };
            let Some(bytes) = self.pipes.get(&id).and_then(|pipe| pipe.unsent.front()).map(Packet::len)
            else {
                self.transmitter(direction).turns.pop_front();
                continue;
            };
            self.transmitter(direction).is_busy = true;
            let takes = self.lines[direction.0.0].quality.takes(bytes + HEADER_BYTES);
            self.schedule(machine::now() + takes, Event::Transmitted(direction));
        }
    }

    fn transmitter(&mut self, Direction(id, direction): Direction) -> &mut Transmitter {
        &mut self.lines[id.0].transmitters[direction]
    }
}
