//! An HTTP response body: either a complete page or a stream of server-sent events.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body, Bytes, Frame};
use tokio::sync::mpsc;

#[derive(Debug)]
pub enum PageBody {
    /// A complete body, or `None` once it has been sent.
    Whole(Option<Bytes>),
    /// A stream of events, which ends when the sender is dropped.
    Events(mpsc::Receiver<Bytes>),
}

impl Body for PageBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let data = match self.get_mut() {
            PageBody::Whole(bytes) => Poll::Ready(bytes.take()),
            PageBody::Events(events) => events.poll_recv(context),
        };
        data.map(|data| data.map(|data| Ok(Frame::data(data))))
    }
}
