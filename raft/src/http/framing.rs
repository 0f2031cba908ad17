//! Delimits the messages in a byte stream. Each message has a length prefix of four bytes, little-endian.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};

use super::MESSAGE_LIMIT_BYTES;
use crate::transport::{Messages, TransportError};

/// Messages are added to a chunk until it reaches this size.
const CHUNK_BYTES: usize = 32 << 10;

fn put(out: &mut BytesMut, message: &Bytes) {
    let len = u32::try_from(message.len()).expect("no message comes near 4 GiB");
    out.reserve(4 + message.len());
    out.put_u32_le(len);
    out.put_slice(message);
}

struct Writer<E> {
    messages: BoxStream<'static, Result<Bytes, E>>,
    failed: Option<E>,
    ended: bool,
}

impl<E: Send + 'static> Writer<E> {
    async fn next(&mut self) -> Option<Result<Bytes, E>> {
        if let Some(error) = self.failed.take() {
            self.ended = true;
            return Some(Err(error));
        }
        if self.ended {
            return None;
        }
        let first = match self.messages.next().await? {
            Ok(first) => first,
            Err(error) => {
                self.ended = true;
                return Some(Err(error));
            }
        };
        let mut out = BytesMut::new();
        put(&mut out, &first);
        while out.len() < CHUNK_BYTES {
            match self.messages.next().now_or_never() {
                Some(Some(Ok(message))) => put(&mut out, &message),
                Some(Some(Err(error))) => {
                    self.failed = Some(error);
                    break;
                }
                Some(None) => {
                    self.ended = true;
                    break;
                }
                None => break,
            }
        }
        Some(Ok(out.freeze()))
    }
}

/// Encodes length-prefixed messages. Messages that are ready together are coalesced into one chunk.
pub(super) fn frames<E: Send + 'static>(
    messages: BoxStream<'static, Result<Bytes, E>>,
) -> BoxStream<'static, Result<Bytes, E>> {
    let writer = Writer { messages, failed: None, ended: false };
    futures::stream::unfold(writer, |mut writer| async {
        let chunk = writer.next().await?;
        Some((chunk, writer))
    })
    .boxed()
}

struct Reader {
    peer: String,
    bytes: BoxStream<'static, Result<Bytes, TransportError>>,
    buffer: BytesMut,
    done: bool,
}

impl Reader {
    fn broken(&mut self, why: &str) -> TransportError {
        self.done = true;
        TransportError::NoAnswer { peer: self.peer.clone(), why: why.to_owned() }
    }

    async fn next(&mut self) -> Option<Result<Bytes, TransportError>> {
        while !self.done {
            if let Some(len) = self.buffer.get(..4) {
                let len = u32::from_le_bytes(len.try_into().expect("it has four bytes")) as usize;
                if len > MESSAGE_LIMIT_BYTES {
                    return Some(Err(self.broken("a message exceeds the size limit")));
                }
                if self.buffer.len() >= 4 + len {
                    self.buffer.advance(4);
                    return Some(Ok(self.buffer.split_to(len).freeze()));
                }
            }
            match self.bytes.next().await {
                Some(Ok(bytes)) => self.buffer.extend_from_slice(&bytes),
                Some(Err(error)) => {
                    self.done = true;
                    return Some(Err(error));
                }
                None if self.buffer.is_empty() => self.done = true,
                None => return Some(Err(self.broken("the stream ended in the middle of a message"))),
            }
        }
        None
    }
}

/// Decodes the messages in `bytes`, which come from `peer`.
pub(super) fn messages(peer: String, bytes: BoxStream<'static, Result<Bytes, TransportError>>) -> Messages {
    let reader = Reader { peer, bytes, buffer: BytesMut::new(), done: false };
    futures::stream::unfold(reader, |mut reader| async {
        let message = reader.next().await?;
        Some((message, reader))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    type Chunk = Result<Bytes, TransportError>;

    fn broke() -> TransportError {
        TransportError::NoAnswer { peer: "p".to_owned(), why: "it broke".to_owned() }
    }

    #[tokio::test]
    async fn ready_messages_share_a_chunk_and_precede_the_error() {
        let texts = [&b"a"[..], b"", b"ccc"].map(Bytes::from_static);
        let sent: Vec<Chunk> = texts.iter().cloned().map(Ok).chain([Err(broke())]).collect();
        let chunks: Vec<Chunk> = frames(futures::stream::iter(sent).boxed()).collect().await;
        assert_eq!(chunks.len(), 2, "{chunks:?}");
        let mut read = messages("p".to_owned(), futures::stream::iter(chunks).boxed());
        for text in texts {
            assert_eq!(read.next().await.unwrap().unwrap(), text);
        }
        read.next().await.unwrap().unwrap_err();
        assert!(read.next().await.is_none());
    }

    #[tokio::test]
    async fn chunks_are_bounded_and_not_delayed() {
        let large = Bytes::from(vec![7; CHUNK_BYTES]);
        let sent = [large.clone(), large.clone(), Bytes::from_static(b"x")].map(Ok::<_, TransportError>);
        let open = futures::stream::iter(sent).chain(futures::stream::pending());
        let mut chunks = frames(open.boxed());
        for len in [4 + CHUNK_BYTES, 4 + CHUNK_BYTES, 5] {
            assert_eq!(chunks.next().now_or_never().unwrap().unwrap().unwrap().len(), len);
        }
        assert!(chunks.next().now_or_never().is_none());
    }
}
