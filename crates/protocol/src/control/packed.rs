//! Streaming decompression of gzipped responses, such as the shard map.

use std::io::Write;

use bytes::Bytes;
use flate2::write::GzDecoder;
use futures::StreamExt;

use super::exchange::{Body, ExchangeError};

/// Bytes of input that are decompressed at a time. The output may be a thousand times larger.
const PIECE_BYTES: usize = 16 << 10;

/// The rest of a compressed body.
struct Packed {
    body: Body,
    /// Input that was received but not yet decompressed.
    piece: Bytes,
    /// None once the body has ended.
    decoder: Option<GzDecoder<Vec<u8>>>,
}

/// Decompresses a body. The reader must limit the length of the output.
pub(super) fn unpack(body: Body) -> Body {
    let packed = Packed { body, piece: Bytes::new(), decoder: Some(GzDecoder::new(Vec::new())) };
    futures::stream::try_unfold(packed, |mut packed| async move {
        let next = packed.next().await?;
        Ok(next.map(|bytes| (bytes, packed)))
    })
    .boxed()
}

impl Packed {
    /// Returns the next non-empty chunk, or `None` at the end. Truncated input and trailing input are errors.
    async fn next(&mut self) -> Result<Option<Bytes>, ExchangeError> {
        let unreadable =
            |error: std::io::Error| ExchangeError(format!("an answer can't be unpacked: {error}"));
        while let Some(decoder) = &mut self.decoder {
            if self.piece.is_empty() {
                match self.body.next().await {
                    Some(piece) => self.piece = piece?,
                    None => {
                        let rest =
                            self.decoder.take().map(GzDecoder::finish).transpose().map_err(unreadable)?;
                        return Ok(rest.filter(|rest| !rest.is_empty()).map(Bytes::from));
                    }
                }
                continue;
            }
            let piece = self.piece.split_to(self.piece.len().min(PIECE_BYTES));
            decoder.write_all(&piece).map_err(unreadable)?;
            let unpacked = std::mem::take(decoder.get_mut());
            if !unpacked.is_empty() {
                return Ok(Some(unpacked.into()));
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

    fn packed(text: &[u8]) -> Bytes {
        let mut packing = GzEncoder::new(Vec::new(), Compression::fast());
        packing.write_all(text).unwrap();
        packing.finish().unwrap().into()
    }

    async fn unpacked(packed: &Bytes, piece_bytes: usize, max_bytes: u64) -> Result<Bytes, ExchangeError> {
        let pieces: Vec<_> =
            packed.chunks(piece_bytes).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        read_body(unpack(futures::stream::iter(pieces).boxed()), max_bytes).await
    }

    #[tokio::test]
    async fn any_chunk_size_round_trips() {
        for text in [text(), Vec::new()] {
            let packed = packed(&text);
            for piece_bytes in [1, 1_000, 100_000, 10_000_000] {
                assert_eq!(unpacked(&packed, piece_bytes, 1 << 30).await.unwrap(), text);
            }
        }
    }

    #[tokio::test]
    async fn truncated_or_corrupt_body_is_an_error() {
        let whole = packed(&text());
        for cut in [1, 11, whole.len() / 2, whole.len() - 1] {
            assert!(unpacked(&whole.slice(..cut), 1_000, 1 << 30).await.is_err(), "cut at {cut}");
        }
        let mut damaged = whole.to_vec();
        damaged[whole.len() / 2] ^= 0x10;
        assert!(unpacked(&damaged.into(), 1_000, 1 << 30).await.is_err());
    }

    #[tokio::test]
    async fn output_over_the_limit_is_an_error() {
        let small = packed(&vec![b' '; 64 << 20]);
        assert!(small.len() < 4 << 20);
        assert!(unpacked(&small, small.len(), 4 << 20).await.is_err());
        assert!(unpacked(&small, small.len(), 64 << 20).await.is_ok());
    }
}
