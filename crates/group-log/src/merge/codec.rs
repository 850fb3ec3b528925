//! The encodings of statements, and of what gateways and clients store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Act, Device, Handshake, Person, Provisional, Purpose, Register, Replica, Roster, Seen, Statement,
    Succession, Tree,
    absence::{Absences, Intruder, Return},
    register::{Value, Write},
    repetition::Repetition,
    replica::Known,
};
use crate::{
    account::read_id,
    codec::{DecodeError, Reader, Writer},
    ids::{EntryId, StateId},
    roles::{Right, Roles},
};

/// Version 1 lacks what follows the fields in `structs!`.
const VERSION: u8 = 2;
/// Of a replica that has repetitions, which follow. Any other stays readable for older versions.
const VERSION_WITH_REPETITIONS: u8 = 3;
/// Of a replica that has absences, which follow the repetitions.
const VERSION_WITH_ABSENCES: u8 = 4;
/// Of a replica that has unjudged restrictions, which follow the absences.
const VERSION_WITH_UNJUDGED: u8 = 5;

type Decoded<T> = Result<T, DecodeError>;

pub(super) trait Stored: Sized {
    fn write(&self, writer: Writer) -> Writer;
    fn read(reader: &mut Reader<'_>) -> Decoded<Self>;
}

/// `read_rest` gets the version, which is at most `newest`.
fn decode<T: Stored>(
    (what, newest): (&'static str, u8),
    bytes: &[u8],
    read_rest: impl FnOnce(&mut T, &mut Reader<'_>, u8) -> Decoded<()>,
) -> Decoded<T> {
    let version = bytes.first().copied().filter(|version| (1..newest).contains(version)).unwrap_or(newest);
    let mut reader = Reader::new(what, version, bytes)?;
    let mut value = T::read(&mut reader)?;
    if version >= VERSION {
        read_rest(&mut value, &mut reader, version)?;
    }
    reader.finish(what).map(|()| value)
}

impl Replica {
    /// Encodes the replica of a log for storage.
    pub fn encode(&self) -> Vec<u8> {
        let version = match () {
            () if !self.unjudged.is_empty() => VERSION_WITH_UNJUDGED,
            () if self.absences != Absences::default() => VERSION_WITH_ABSENCES,
            () if !self.repetitions.is_empty() => VERSION_WITH_REPETITIONS,
            () => VERSION,
        };
        let mut writer = self.gone.write(self.fold.roster.doubts.write(self.write(Writer::new(version))));
        if version >= VERSION_WITH_REPETITIONS {
            writer = self.repetitions.write(writer);
        }
        if version >= VERSION_WITH_ABSENCES {
            writer = self.absences.write(writer);
        }
        if version >= VERSION_WITH_UNJUDGED {
            writer = self.unjudged.write(writer);
        }
        writer.finish()
    }

    /// Decodes the output of [`Replica::encode`].
    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        decode(("roster", VERSION_WITH_UNJUDGED), bytes, |replica: &mut Self, reader, version| {
            (replica.fold.roster.doubts, replica.gone) = (Stored::read(reader)?, Stored::read(reader)?);
            if version >= VERSION_WITH_REPETITIONS {
                replica.repetitions = Stored::read(reader)?;
            }
            if version >= VERSION_WITH_ABSENCES {
                replica.absences = Stored::read(reader)?;
            }
            if version >= VERSION_WITH_UNJUDGED {
                replica.unjudged = Stored::read(reader)?;
            }
            Ok(())
        })
    }
}

impl Handshake {
    /// Encodes the value for storage.
    pub fn encode(&self) -> Vec<u8> {
        self.succession.write(self.write(Writer::new(VERSION))).finish()
    }

    /// Decodes the output of [`Handshake::encode`].
    pub fn decode(bytes: &[u8]) -> Decoded<Self> {
        decode(("handshake", VERSION), bytes, |handshake: &mut Self, reader, _| {
            Stored::read(reader).map(|succession| handshake.succession = succession)
        })
    }
}

fn unknown(field: &'static str, got: u8) -> DecodeError {
    DecodeError::Value { field, expected: "a known kind", got: got.into() }
}

fn write_all<'a, T: Stored + 'a>(items: impl ExactSizeIterator<Item = &'a T>, writer: Writer) -> Writer {
    let writer = writer.int(items.len() as u64);
    items.fold(writer, |writer, item| item.write(writer))
}

/// Each item takes at least a byte, so the input bounds the loop.
fn read_all<T: Stored, C: FromIterator<T>>(reader: &mut Reader<'_>) -> Decoded<C> {
    (0..reader.int("count")?).map(|_| T::read(reader)).collect()
}

macro_rules! collections {
    ($($collection:ident),*) => {$(
        impl<T: Stored> Stored for $collection<T> where Self: FromIterator<T> {
            fn write(&self, writer: Writer) -> Writer {
                write_all(self.iter(), writer)
            }

            fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
                read_all(reader)
            }
        }
    )*};
}

collections!(Vec, VecDeque, BTreeSet);

impl<K: Stored + Ord, V: Stored> Stored for BTreeMap<K, V> {
    fn write(&self, writer: Writer) -> Writer {
        self.iter().fold(writer.int(self.len() as u64), |writer, (key, value)| value.write(key.write(writer)))
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        (0..reader.int("count")?).map(|_| Ok((K::read(reader)?, V::read(reader)?))).collect()
    }
}

/// The fields in this order. Those after a semicolon are stored apart.
macro_rules! structs {
    ($($name:ident { $($field:ident),* $(; $apart:ident)* })*) => {$(
        impl Stored for $name {
            fn write(&self, writer: Writer) -> Writer {
                $(let writer = self.$field.write(writer);)*
                writer
            }

            fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
                Ok($name { $($field: Stored::read(reader)?,)* $($apart: Default::default(),)* })
            }
        }
    )*};
}

structs! {
    Seen { position, queued }
    Statement { acts, seen }
    Handshake { entry, parent, is_commit, purpose, added; succession }
    Succession { heir, gone, remover }
    Write { entry, seq }
    Value { allows, writes, decided }
    Tree { devices, roles }
    Known { entry, parent, author, is_commit, is_canonical }
    Replica { fold, tree, awaited, known; gone; repetitions; absences; unjudged }
    Absences { returns, intruders }
    Intruder { anchor, person }
    Return { register, removed_at }
    Repetition { original, copy, author, acts }
}

/// The variant's number, and its one field.
macro_rules! enums {
    ($($name:ident { $($variant:ident = $number:literal),* })*) => {$(
        impl Stored for $name {
            fn write(&self, writer: Writer) -> Writer {
                match self {
                    $($name::$variant(field) => field.write(writer.byte($number)),)*
                }
            }

            fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
                match reader.byte(stringify!($name))? {
                    $($number => Stored::read(reader).map($name::$variant),)*
                    got => Err(unknown(stringify!($name), got)),
                }
            }
        }
    )*};
}

enums! {
    Act { Grant = 1, Withhold = 2, Unban = 3, Invite = 4, Admit = 5, Promote = 6, Demote = 7, Exclude = 8, Remove = 9, Ban = 10 }
    Register { Member = 1, Admin = 2, Eligible = 3, Right = 4, Device = 5 }
}

impl Stored for u64 {
    fn write(&self, writer: Writer) -> Writer {
        writer.int(*self)
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        reader.int("number")
    }
}

impl Stored for bool {
    fn write(&self, writer: Writer) -> Writer {
        writer.byte((*self).into())
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        Ok(reader.int_to("flag", 1, "0 or 1")? == 1)
    }
}

impl<T: Stored> Stored for Option<T> {
    fn write(&self, writer: Writer) -> Writer {
        self.iter().fold(self.is_some().write(writer), |writer, value| value.write(writer))
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

impl Stored for EntryId {
    fn write(&self, writer: Writer) -> Writer {
        writer.fixed(&self.0)
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        reader.fixed("entry").map(EntryId)
    }
}

impl Stored for StateId {
    fn write(&self, writer: Writer) -> Writer {
        writer.fixed(&self.0)
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        reader.fixed("state").map(StateId)
    }
}

impl Stored for Person {
    fn write(&self, writer: Writer) -> Writer {
        writer.bytes(self.as_bytes())
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        Ok(Person::of(&read_id(reader)?))
    }
}

impl Stored for Device {
    fn write(&self, writer: Writer) -> Writer {
        writer.bytes(self.client().as_bytes()).array(&self.key.to_be_bytes())
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        Ok(Device::new(read_id(reader)?, u64::from_be_bytes(reader.array("key")?)))
    }
}

impl Stored for Right {
    fn write(&self, writer: Writer) -> Writer {
        writer.byte(*self as u8)
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        let got = reader.byte("permission")?;
        Right::ALL.into_iter().find(|right| *right as u8 == got).ok_or(unknown("permission", got))
    }
}

impl Stored for Roles {
    fn write(&self, writer: Writer) -> Writer {
        writer.bytes(&self.encode())
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        Ok(Roles::read(&reader.bytes("roles", usize::MAX)?))
    }
}

impl Stored for Purpose {
    fn write(&self, writer: Writer) -> Writer {
        match self {
            Purpose::Decision { author, sets_first_roles, statement } => {
                statement.write(sets_first_roles.write(author.write(writer.byte(1))))
            }
            Purpose::Repair { position } => position.write(writer.byte(2)),
            Purpose::Join => writer.byte(3),
        }
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        Ok(match reader.byte("purpose")? {
            1 => Purpose::Decision {
                author: Stored::read(reader)?,
                sets_first_roles: Stored::read(reader)?,
                statement: Stored::read(reader)?,
            },
            2 => Purpose::Repair { position: Stored::read(reader)? },
            3 => Purpose::Join,
            got => return Err(unknown("purpose", got)),
        })
    }
}

/// Without its queue. The members come first and in their order, so that the indexes can be rebuilt.
impl Stored for Provisional {
    fn write(&self, writer: Writer) -> Writer {
        let roster = &self.roster;
        let members = roster.people().map(|person| Register::Member(person.clone()));
        let members = members.filter_map(|register| roster.registers.get_key_value(&register));
        let others = roster
            .registers
            .iter()
            .filter(|(register, value)| !(matches!(register, Register::Member(_)) && value.allows));
        let writer =
            roster.roles().is_some().write(writer.int(roster.horizon)).int(roster.registers.len() as u64);
        members
            .chain(others)
            .fold(writer, |writer, (register, value)| Stored::write(value, register.write(writer)))
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Self> {
        let mut roster = Roster::new(reader.int("horizon")?, [], None);
        if bool::read(reader)? {
            roster.start_roles();
        }
        for _ in 0..reader.int("registers")? {
            roster.set(Stored::read(reader)?, Stored::read(reader)?);
        }
        let position = roster.horizon;
        Ok(Provisional::new(roster, position))
    }
}
