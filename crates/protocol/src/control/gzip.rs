//! Streaming decompression of gzipped responses, such as the shard map.

use std::io::Write;

use bytes::Bytes;
use flate2::write::GzDecoder;
use futures::StreamExt;

use super::exchange::{Body, ExchangeError};

/// Bytes of input that are decompressed at a time. The output may be a thousand times larger.
const CHUNK_BYTES: usize = 16 << 10;

/// The rest of a compressed body.
struct Gzipped {
    body: Body,
    /// Input that was received but not yet decompressed.
    chunk: Bytes,
    /// None once the body has ended.
    decoder: Option<GzDecoder<Vec<u8>>>,
}

/// Decompresses a body. The reader must limit the length of the output.
pub(super) fn decompress(body: Body) -> Body {
    let gzipped = Gzipped { body, chunk: Bytes::new(), decoder: Some(GzDecoder::new(Vec::new())) };
    futures::stream::try_unfold(gzipped, |mut gzipped| async move {
        let next = gzipped.next().await?;
        Ok(next.map(|bytes| (bytes, gzipped)))
    })
    .boxed()
}

impl Gzipped {
    /// Returns the next non-empty chunk, or `None` at the end. Truncated input and trailing input are errors.
    async fn next(&mut self) -> Result<Option<Bytes>, ExchangeError> {
        let unreadable =
            |error: std::io::Error| ExchangeError(format!("cannot decompress the response: {error}"));
        while let Some(decoder) = &mut self.decoder {
            if self.chunk.is_empty() {
                match self.body.next().await {
                    Some(chunk) => self.chunk = chunk?,
                    None => {
                        let rest =
                            self.decoder.take().map(GzDecoder::finish).transpose().map_err(unreadable)?;
                        return Ok(rest.filter(|rest| !rest.is_empty()).map(Bytes::from));
                    }
                }
                continue;
            }
            let chunk = self.chunk.split_to(self.chunk.len().min(CHUNK_BYTES));
            decoder.write_all(&chunk).map_err(unreadable)?;
            let decompressed = std::mem::take(decoder.get_mut());
            if !decompressed.is_empty() {
                return Ok(Some(decompressed.into()));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::super::exchange::read_body;
    use super::*;

    fn text() -> Vec<u8> {
        (0..200_000).flat_map(|n: u32| n.to_string().into_bytes()).collect()
    }

    fn gzipped(text: &[u8]) -> Bytes {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap().into()
    }

    async fn decompressed(
        gzipped: &Bytes,
        chunk_bytes: usize,
        max_bytes: u64,
    ) -> Result<Bytes, ExchangeError> {
        let chunks: Vec<_> =
            gzipped.chunks(chunk_bytes).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        read_body(decompress(futures::stream::iter(chunks).boxed()), max_bytes).await
    }

    #[tokio::test]
    async fn any_chunk_size_round_trips() {
        for text in [text(), Vec::new()] {
            let gzipped = gzipped(&text);
            for chunk_bytes in [1, 1_000, 100_000, 10_000_000] {
                assert_eq!(decompressed(&gzipped, chunk_bytes, 1 << 30).await.unwrap(), text);
            }
        }
    }

    #[tokio::test]
    async fn truncated_or_corrupt_body_is_an_error() {
        let whole = gzipped(&text());
        for cut in [1, 11, whole.len() / 2, whole.len() - 1] {
            assert!(decompressed(&whole.slice(..cut), 1_000, 1 << 30).await.is_err(), "cut at {cut}");
        }
        let mut damaged = whole.to_vec();
        damaged[whole.len() / 2] ^= 0x10;
        assert!(decompressed(&damaged.into(), 1_000, 1 << 30).await.is_err());
    }

    #[tokio::test]
    async fn output_over_the_limit_is_an_error() {
        let small = gzipped(&vec![b' '; 64 << 20]);
        assert!(small.len() < 4 << 20);
        assert!(decompressed(&small, small.len(), 4 << 20).await.is_err());
        assert!(decompressed(&small, small.len(), 64 << 20).await.is_ok());
    }
}
