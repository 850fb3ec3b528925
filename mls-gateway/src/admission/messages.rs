//! Reads the messages of a request body, and passes on those that are admitted. Memory is taken as bytes arrive, never on the word of a
//! length prefix.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use concordat_proto::{convert, log::v1::Reason};
use futures::{StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Status, body::Body};

use super::{
    calls::Call,
    counts::{self, DELIMITED, FIXED_32, FIXED_64, VARINT, VARINT_BYTES_MAX, malformed},
    refusals::Refuse,
};
use crate::{error::GatewayError, identity::Principal, quota::Meter};

/// What precedes each gRPC message: a flag for compression, and its length.
pub(super) const PREFIX_BYTES: usize = 5;
/// A message to the services that need no token (health, reflection), in bytes. It holds a name.
const ANONYMOUS_MESSAGE_BYTES_MAX: usize = 1024;
/// Memory for those of one call that its handler has not taken yet, in bytes: about a hundred questions.
const ANONYMOUS_AHEAD_BYTES_MAX: usize = 24 * 1024;
/// The key of the field `id` in a `SubmitStreamRequest`.
const ID_KEY: u64 = (1 << 3) | VARINT;

/// Whose request is read, and for which call.
pub(super) struct Account {
    pub(super) call: &'static Call,
    pub(super) principal: Principal,
    pub(super) meter: Arc<Meter>,
    /// On a stream of submissions a refused one is answered, and the stream goes on.
    pub(super) refuse: Option<Refuse>,
}

/// A message behind its prefix.
type Message = [Bytes; 2];

/// The body of a public call.
pub(super) fn admitted(body: Body, account: Account) -> Body {
    let state = Box::new((Reader::new(body), account, true));
    into_body(stream::try_unfold(state, |mut state| async move {
        let (reader, account, is_first) = &mut *state;
        let message = account.next(reader, std::mem::take(is_first)).await?;
        Ok(message.map(|message| (message, state)))
    }))
}

/// The body of any other call. It is read as it arrives: behind a handler that waits for its answers to be taken, HTTP/2 would keep a whole
/// window of it, for anybody and for any time.
pub(super) fn anonymous(body: Body) -> Body {
    // Bounded by the room that each message holds.
    let (queue, queued) = mpsc::unbounded_channel();
    let reading = AbortOnDropHandle::new(tokio::spawn(async move {
        if let Err(status) = read_ahead(Reader::new(body), &queue).await {
            // Fails only when the call has ended.
            let _ = queue.send(Err(status));
        }
    }));
    into_body(UnboundedReceiverStream::new(queued).map_ok(move |(message, _room)| {
        let _reads_while_this_lives = &reading;
        message
    }))
}

async fn read_ahead(
    mut reader: Reader,
    queue: &mpsc::UnboundedSender<Result<(Message, OwnedSemaphorePermit), Status>>,
) -> Result<(), Status> {
    let room = Arc::new(Semaphore::new(ANONYMOUS_AHEAD_BYTES_MAX));
    while let Some((prefix, length)) = reader.prefix().await? {
        check_length(length, ANONYMOUS_MESSAGE_BYTES_MAX)?;
        let bytes = length + size_of::<Result<(Message, OwnedSemaphorePermit), Status>>();
        let held = Arc::clone(&room).try_acquire_many_owned(bytes as u32).map_err(|_| {
            let limit =
                format_args!("{ANONYMOUS_AHEAD_BYTES_MAX} bytes; read the answers before asking more");
            GatewayError::overloaded("the queue of this stream's questions", limit)
        })?;
        // Copies, so that the frames that they came in are not kept.
        let message = [prefix, reader.take(length).await?].map(|part| Bytes::copy_from_slice(&part));
        let _ = queue.send(Ok((message, held)));
    }
    Ok(())
}

fn into_body(messages: impl futures::Stream<Item = Result<Message, Status>> + Send + 'static) -> Body {
    let frames = messages.map_ok(|parts| stream::iter(parts).map(|part| Ok::<_, Status>(Frame::data(part))));
    Body::new(StreamBody::new(frames.try_flatten().fuse()))
}

impl Account {
    async fn next(&self, reader: &mut Reader, is_first: bool) -> Result<Option<Message>, Status> {
        if let Some(refuse) = &self.refuse {
            return self.next_submission(reader, refuse).await;
        }
        let only = async {
            let Some((prefix, length)) = reader.prefix().await? else { return Ok(None) };
            if !is_first {
                return Err(malformed("a second message").into());
            }
            let _receiving = self.charge(length, reader)?;
            let message = reader.take(length).await?;
            counts::check(self.call, &message)?;
            Ok(Some([prefix, message]))
        };
        // A request that is held back until its token has ended is not served on the strength of that token.
        tokio::select! {
            biased;
            message = only => message,
            error = async { Box::pin(self.principal.proof_ended()).await } => Err(error.into()),
        }
    }

    async fn next_submission(&self, reader: &mut Reader, refuse: &Refuse) -> Result<Option<Message>, Status> {
        while let Some((prefix, length)) = reader.prefix().await? {
            let (id, error) = match self.charge(length, reader) {
                Err(error) => (reader.skip_submission(length).await?, error),
                Ok(_receiving) => {
                    let message = reader.take(length).await?;
                    let Err(error) = counts::check(self.call, &message) else {
                        return Ok(Some([prefix, message]));
                    };
                    (
                        Reader { chunk: message, ..Reader::new(Body::empty()) }
                            .skip_submission(length)
                            .await?,
                        error,
                    )
                }
            };
            refuse.answer(id, error).await;
        }
        Ok(None)
    }

    /// Admits a message by its length. What is returned is held until the message has arrived.
    fn charge(&self, length: usize, reader: &Reader) -> Result<impl Send + use<>, GatewayError> {
        check_length(length, self.call.message_bytes)?;
        let client = &self.principal.client;
        let is_here = reader.chunk.len() >= length;
        let receiving = (!is_here).then(|| self.meter.receiving.hold_some(client, [length])).transpose()?;
        self.meter.bytes(client, self.call.traffic, PREFIX_BYTES + length)?;
        Ok(receiving)
    }
}

fn check_length(got: usize, limit: usize) -> Result<(), GatewayError> {
    if got <= limit {
        return Ok(());
    }
    let message =
        format_args!("a request to this call may have {limit} bytes at most, got {got}; send less at a time");
    let facts = [("field", "request".into()), ("limit", limit.to_string()), ("got", got.to_string())];
    Err(GatewayError::Refused(convert::refused(Reason::TooLarge, message, facts)))
}

/// The bytes of a body, however they are cut into frames.
struct Reader {
    body: Body,
    /// What has arrived and was not read.
    chunk: Bytes,
}

impl Reader {
    fn new(body: Body) -> Self {
        Self { body, chunk: Bytes::new() }
    }

    /// Waits for at least one byte. False at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.chunk.is_empty() {
            match self.body.frame().await.transpose()?.map(Frame::into_data) {
                Some(Ok(data)) => self.chunk = data,
                // Trailers of a request mean nothing in gRPC.
                Some(Err(_)) | None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Between one and `most` bytes.
    async fn some(&mut self, most: usize) -> Result<Bytes, Status> {
        if !self.fill().await? {
            return Err(malformed("one that ends too early").into());
        }
        Ok(self.chunk.split_to(most.min(self.chunk.len())))
    }

    async fn take(&mut self, length: usize) -> Result<Bytes, Status> {
        let mut whole = Vec::new();
        while whole.len() < length {
            let part = self.some(length - whole.len()).await?;
            if part.len() == length {
                return Ok(part);
            }
            let arrived = whole.len() + part.len();
            if arrived > whole.capacity() {
                whole.reserve_exact(length.min(4 * arrived) - whole.len());
            }
            whole.extend_from_slice(&part);
        }
        Ok(whole.into())
    }

    /// The prefix of the next message, and the length that it announces.
    async fn prefix(&mut self) -> Result<Option<(Bytes, usize)>, Status> {
        if !self.fill().await? {
            return Ok(None);
        }
        let prefix = self.take(PREFIX_BYTES).await?;
        let mut fields = &prefix[..];
        if fields.get_u8() != 0 {
            return Err(malformed("a compressed one").into());
        }
        let length = fields.get_u32() as usize;
        Ok(Some((prefix, length)))
    }

    /// Passes over a `SubmitStreamRequest` of `left` bytes, and keeps nothing but its id.
    async fn skip_submission(&mut self, mut left: usize) -> Result<u64, Status> {
        let mut id = 0;
        while left > 0 {
            let key = self.varint(&mut left).await?;
            let mut length = match key & 7 {
                VARINT => {
                    let value = self.varint(&mut left).await?;
                    id = if key == ID_KEY { value } else { id };
                    0
                }
                FIXED_64 => 8,
                DELIMITED => usize::try_from(self.varint(&mut left).await?).unwrap_or(usize::MAX),
                FIXED_32 => 4,
                _ => return Err(malformed("a field of an unknown wire type").into()),
            };
            left = left.checked_sub(length).ok_or_else(|| malformed("one that ends too early"))?;
            while length > 0 {
                length -= self.some(length).await?.len();
            }
        }
        Ok(id)
    }

    async fn varint(&mut self, left: &mut usize) -> Result<u64, Status> {
        let mut value = 0;
        for at in 0..VARINT_BYTES_MAX.min(*left) {
            let byte = self.some(1).await?[0];
            *left -= 1;
            value |= u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(malformed("a number that does not end").into())
    }
}

#[cfg(test)]
mod tests {
    use concordat_proto::gateway::v1::{SubmitRequest, SubmitStreamRequest};
    use prost::Message as _;

    use super::*;

    fn in_frames_of(size: usize, bytes: &[u8]) -> Reader {
        let frames: Vec<_> = bytes
            .chunks(size)
            .map(|part| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(part))))
            .collect();
        Reader::new(Body::new(StreamBody::new(stream::iter(frames))))
    }

    #[tokio::test]
    async fn the_id_of_a_skipped_submission_is_found_wherever_it_stands_and_the_next_message_is_whole() {
        let request = Some(SubmitRequest { message: vec![8; 300].into(), ..Default::default() });
        let id = SubmitStreamRequest { id: u64::MAX - 1, request: None }.encode_to_vec();
        let rest = SubmitStreamRequest { id: 0, request }.encode_to_vec();
        for message in [[&id[..], &rest].concat(), [&rest[..], &id].concat()] {
            for size in [1, 2, 7, 1000] {
                let mut reader = in_frames_of(size, &[&message[..], &[0, 0, 0, 0, 3], b"abc"].concat());
                assert_eq!(reader.skip_submission(message.len()).await.unwrap(), u64::MAX - 1);
                let (_, length) = reader.prefix().await.unwrap().unwrap();
                assert_eq!(reader.take(length).await.unwrap(), "abc");
                assert!(reader.prefix().await.unwrap().is_none());
            }
        }
    }
}
