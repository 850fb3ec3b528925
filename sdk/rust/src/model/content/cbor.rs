//! The deterministic CBOR encoding of a message (RFC 8949 section 4.2.1).

use std::{collections::BTreeMap, convert::Infallible};

use minicbor::{Decoder, Encoder, data::Type, decode, encode};

use crate::{
    content::{Body, Content, Expiration, External, Part, Semantics},
    model::MessageId,
};

// The limits of the draft's sections 6.3 and 9.1.
const MAX_DEPTH: usize = 4;
const MAX_PARTS: usize = 1024;
const MAX_TOPIC_BYTES: usize = 4096;
const MAX_KEY_BYTES: usize = 255;

/// The encoded keys of the two registered extensions.
const SENDER_URI: &[u8] = &[1];
const ROOM_URI: &[u8] = &[2];

/// The bytes are not a MIMI content message.
#[derive(Debug, thiserror::Error)]
#[error("not a MIMI content message: {0}")]
pub struct ContentError(String);

type Decoded<T> = Result<T, decode::Error>;
type Encoded = Result<(), encode::Error<Infallible>>;

impl Content {
    /// Decodes a message. Only the deterministic encoding is accepted, so [`encode`](Content::encode) returns the same bytes. The values of
    /// unknown extensions have to be well-formed, and nested at most 4 deep.
    pub fn decode(bytes: &[u8]) -> Result<Content, ContentError> {
        let content = read(&mut Decoder::new(bytes)).map_err(|error| ContentError(error.to_string()))?;
        // This one comparison finds wrong array lengths, long integers, unsorted or repeated keys, and trailing bytes.
        if content.encode() == bytes {
            Ok(content)
        } else {
            Err(ContentError("the encoding is not deterministic".into()))
        }
    }

    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(Vec::new());
        // Writing to a vector cannot fail.
        _ = write(&mut encoder, self);
        encoder.into_writer()
    }
}

fn require(holds: bool, what: &'static str) -> Decoded<()> {
    if holds { Ok(()) } else { Err(decode::Error::message(what)) }
}

fn nullable<T>(
    from: &mut Decoder<'_>,
    read: impl FnOnce(&mut Decoder<'_>) -> Decoded<T>,
) -> Decoded<Option<T>> {
    if from.datatype()? == Type::Null { from.null().map(|()| None) } else { read(from).map(Some) }
}

fn fixed<const N: usize>(from: &mut Decoder<'_>) -> Decoded<[u8; N]> {
    from.bytes()?.try_into().map_err(|_| decode::Error::message("a salt or an id has the wrong length"))
}

fn read(from: &mut Decoder<'_>) -> Decoded<Content> {
    from.array()?;
    let salt = fixed(from)?;
    let replaces = nullable(from, fixed)?.map(MessageId);
    let topic = from.bytes()?.to_vec();
    require(topic.len() <= MAX_TOPIC_BYTES, "the topic is too long")?;
    let expires = nullable(from, |from| {
        from.array()?;
        Ok(if from.bool()? { Expiration::AfterReading(from.u32()?) } else { Expiration::At(from.u32()?) })
    })?;
    let in_reply_to = nullable(from, fixed)?.map(MessageId);
    let mut extensions = read_extensions(from)?;
    let mut uri =
        |key| extensions.remove(key).map(|value| Decoder::new(&value).str().map(String::from)).transpose();
    let (sender_uri, room_uri) = (uri(SENDER_URI)?, uri(ROOM_URI)?);
    let part = read_part(from, 1, &mut 0)?;
    Ok(Content { salt, replaces, topic, expires, in_reply_to, sender_uri, room_uri, extensions, part })
}

fn read_extensions(from: &mut Decoder<'_>) -> Decoded<BTreeMap<Vec<u8>, Vec<u8>>> {
    let (mut extensions, count) = (BTreeMap::new(), from.map()?.unwrap_or_default());
    require(count <= MAX_PARTS as u64, "there are too many extensions")?;
    for _ in 0..count {
        let mut key = Encoder::new(Vec::new());
        if from.datatype()? == Type::String {
            let name = from.str()?;
            require(
                (1..=MAX_KEY_BYTES).contains(&name.len()),
                "the name of an extension is empty or too long",
            )?;
            _ = key.str(name);
        } else {
            _ = key.i64(from.i64()?);
        }
        let start = from.position();
        skip_value(from, 0)?;
        extensions.insert(key.into_writer(), from.input()[start..from.position()].to_vec());
    }
    Ok(extensions)
}

/// Skips the value of an extension, which is inside `depth` arrays, maps and tags.
fn skip_value(from: &mut Decoder<'_>, depth: usize) -> Decoded<()> {
    let count = match from.datatype()? {
        Type::Array | Type::ArrayIndef => from.array()?,
        Type::Map | Type::MapIndef => from.map()?.map(|pairs| pairs.saturating_mul(2)),
        Type::Tag => from.tag().map(|_| Some(1))?,
        Type::Break => return require(false, "an extension ends too early"),
        _ => return from.skip(),
    };
    require(depth < MAX_DEPTH, "an extension is nested too deeply")?;
    let Some(count) = count else {
        while from.datatype()? != Type::Break {
            skip_value(from, depth + 1)?;
        }
        from.set_position(from.position() + 1);
        return Ok(());
    };
    (0..count).try_for_each(|_| skip_value(from, depth + 1))
}

fn read_part(from: &mut Decoder<'_>, depth: usize, parts: &mut usize) -> Decoded<Part> {
    *parts += 1;
    require(depth <= MAX_DEPTH && *parts <= MAX_PARTS, "the parts are too many, or nested too deeply")?;
    from.array()?;
    let (disposition, language) = (from.u8()?, from.str()?.into());
    let body = match from.u8()? {
        0 => Body::Null,
        1 => Body::Single { content_type: from.str()?.into(), content: from.bytes()?.into() },
        2 => Body::External(Box::new(External {
            content_type: from.str()?.into(),
            url: from.str()?.into(),
            expires: from.u32()?,
            size: from.u64()?,
            aead: from.u16()?,
            key: from.bytes()?.into(),
            nonce: from.bytes()?.into(),
            aad: from.bytes()?.into(),
            hash_algorithm: from.u8()?,
            hash: from.bytes()?.into(),
            description: from.str()?.into(),
            filename: from.str()?.into(),
        })),
        3 => {
            let known = [Semantics::ChooseOne, Semantics::SingleUnit, Semantics::ProcessAll];
            let semantics = *known
                .get(usize::from(from.u8()?))
                .ok_or(decode::Error::message("unknown part semantics"))?;
            let count = from.array()?.unwrap_or_default();
            require(count >= 2, "a multipart has fewer than two parts")?;
            Body::Multi {
                semantics,
                parts: (0..count).map(|_| read_part(from, depth + 1, parts)).collect::<Decoded<_>>()?,
            }
        }
        _ => return Err(decode::Error::message("unknown cardinality")),
    };
    Ok(Part { disposition, language, body })
}

fn write(to: &mut Encoder<Vec<u8>>, content: &Content) -> Encoded {
    let write_id = |to: &mut Encoder<Vec<u8>>, id: Option<MessageId>| match id {
        Some(id) => to.bytes(&id.0).map(drop),
        None => to.null().map(drop),
    };
    to.array(7)?.bytes(&content.salt)?;
    write_id(to, content.replaces)?;
    to.bytes(&content.topic)?;
    match content.expires {
        None => to.null()?,
        Some(Expiration::At(time)) => to.array(2)?.bool(false)?.u32(time)?,
        Some(Expiration::AfterReading(seconds)) => to.array(2)?.bool(true)?.u32(seconds)?,
    };
    write_id(to, content.in_reply_to)?;
    let mut extensions = content.extensions.clone();
    for (key, uri) in [(SENDER_URI, &content.sender_uri), (ROOM_URI, &content.room_uri)] {
        if let Some(uri) = uri {
            extensions.insert(key.into(), minicbor::to_vec(uri.as_str())?);
        }
    }
    to.map(extensions.len() as u64)?;
    to.writer_mut().extend(extensions.into_iter().flat_map(|(key, value)| key.into_iter().chain(value)));
    write_part(to, &content.part)
}

fn write_part(to: &mut Encoder<Vec<u8>>, part: &Part) -> Encoded {
    let (fields, cardinality) = match part.body {
        Body::Null => (3, 0),
        Body::Single { .. } => (5, 1),
        Body::External(_) => (15, 2),
        Body::Multi { .. } => (5, 3),
    };
    to.array(fields)?.u8(part.disposition)?.str(&part.language)?.u8(cardinality)?;
    match &part.body {
        Body::Null => {}
        Body::Single { content_type, content } => _ = to.str(content_type)?.bytes(content)?,
        Body::External(file) => {
            to.str(&file.content_type)?.str(&file.url)?.u32(file.expires)?.u64(file.size)?;
            to.u16(file.aead)?.bytes(&file.key)?.bytes(&file.nonce)?.bytes(&file.aad)?;
            to.u8(file.hash_algorithm)?.bytes(&file.hash)?.str(&file.description)?.str(&file.filename)?;
        }
        Body::Multi { semantics, parts } => {
            to.u8(*semantics as u8)?.array(parts.len() as u64)?;
            parts.iter().try_for_each(|part| write_part(to, part))?;
        }
    }
    Ok(())
}
