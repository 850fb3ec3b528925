//! Saves a copy of each large message that a node receives.
//!
//! tonic copies a frame of HTTP/2 into its buffer, reads the message's length from the prefix, and reserves that many bytes *more*, although
//! they are there already: the buffer is moved into one of twice the size. Given the prefix first, it reserves what is needed and copies once.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::Request;
use http_body::{Body as HttpBody, Frame};
use tonic::{Status, body::Body};

use crate::limits::PREFIX_FIRST_BYTES;

/// What gRPC puts before a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// Puts the prefix of a message into a frame of its own. A large frame nearly always begins with a message; if not, no harm is done.
pub(crate) fn prefix_first(request: Request<Body>) -> Request<Body> {
    request.map(|body| Body::new(PrefixFirst { body, rest: None }))
}

struct PrefixFirst {
    body: Body,
    rest: Option<Bytes>,
}

impl HttpBody for PrefixFirst {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(rest) = self.rest.take() {
            return Poll::Ready(Some(Ok(Frame::data(rest))));
        }
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut().filter(|data| data.len() >= PREFIX_FIRST_BYTES)
        {
            self.rest = Some(data.split_off(PREFIX_BYTES));
        }
        Poll::Ready(frame)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, future::poll_fn};

    use super::*;

    struct Frames(VecDeque<Bytes>);

    impl HttpBody for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.pop_front().map(|data| Ok(Frame::data(data))))
        }
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_and_large_frames_give_their_prefix_first() {
        let large = PREFIX_FIRST_BYTES;
        let sent =
            [large, 3, large - 1, large + 5].map(|size| (0..size).map(|at| at as u8).collect::<Bytes>());
        let mut body = prefix_first(Request::new(Body::new(Frames(sent.clone().into())))).into_body();
        let mut got = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            got.push(frame.unwrap().into_data().unwrap());
        }
        assert_eq!(got.iter().map(Bytes::len).collect::<Vec<_>>(), [5, large - 5, 3, large - 1, 5, large]);
        assert_eq!(got.concat(), sent.concat());
    }
}
