//! The messages of one connection. They arrive in order, each after its own delay. A lost message breaks the connection.

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::Net;

/// Maximum number of messages in flight.
const ON_THE_WAY: usize = 1_024;

/// The sending end.
pub(super) struct Pipe<T> {
    send: mpsc::Sender<(Instant, Result<T, String>)>,
}

impl<T: Send + 'static> Pipe<T> {
    /// Returns the sending end and the receiving stream.
    pub(super) fn new() -> (Self, BoxStream<'static, Result<T, String>>) {
        let (send, receive) = mpsc::channel(ON_THE_WAY);
        let arriving = futures::stream::unfold(Some(receive), |receive| async move {
            let mut receive: mpsc::Receiver<(Instant, Result<T, String>)> = receive?;
            let (at, item) = receive.recv().await?;
            sleep_until(at).await;
            let goes_on = item.is_ok();
            Some((item, goes_on.then_some(receive)))
        });
        (Self { send }, arriving.boxed())
    }
}

/// Forwards `messages` until they end, the receiver is dropped, a message is lost, or the stream is reset.
pub(super) async fn pump<T: Send + 'static>(
    net: Net,
    (from, to): (String, String),
    mut messages: impl Stream<Item = Result<T, String>> + Unpin + Send,
    pipe: Pipe<T>,
) {
    let mut last = Instant::now();
    let resets = net.resets(&from, &to);
    loop {
        let message = tokio::select! {
            biased;
            () = pipe.send.closed() => return,
            message = messages.next() => message,
        };
        let Some(message) = message else { return };
        if net.resets(&from, &to) != resets {
            return;
        }
        let Some(at) = net.arrival(&from, &to) else {
            // The receiver notices the loss by its own timeout.
            pipe.send.closed().await;
            return;
        };
        last = last.max(at);
        let is_over = message.is_err();
        if pipe.send.send((last, message)).await.is_err() || is_over {
            return;
        }
    }
}
