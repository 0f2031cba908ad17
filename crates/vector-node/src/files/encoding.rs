//! Converts text in other encodings to UTF-8. A byte order mark or `--encoding` names the encoding, since a wrong guess
//! would corrupt the text.
//!
//! The reader of `encoding_rs_io` is not used, because it replaces malformed text silently.

use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// May begin any line, since files get concatenated.
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The remedy for invalid text.
pub(super) const NAME_ENCODING: &str = "name the file's encoding, such as --encoding windows-1252";
const BLOCK_BYTES: usize = 64 << 10;
/// Stands for malformed input. It is invalid in UTF-8, so the format's reader reports the row that has it.
const INVALID_BYTE: u8 = 0xff;

/// Accepts the labels of the WHATWG Encoding Standard, and Python's usual names.
pub(super) fn parse_label(label: &str) -> Result<&'static Encoding, String> {
    let compact = label.to_ascii_lowercase().replace(['-', '_'], "");
    let alias = match compact.as_str() {
        "utf8sig" => "utf-8",
        "utf16" | "utf16le" => "utf-16le",
        "utf16be" => "utf-16be",
        "macroman" => "macintosh",
        "cp932" => "shift_jis",
        "cp936" => "gbk",
        "cp949" => "euc-kr",
        "cp950" => "big5",
        other => other,
    };
    let found =
        [label, alias].into_iter().find_map(|name| Encoding::for_label_no_replacement(name.as_bytes()));
    found.ok_or_else(|| {
        "expected a name such as windows-1252, macintosh, shift_jis, gbk or utf-16le".to_owned()
    })
}

/// Returns the encoding of a text with this start, or `None` for UTF-8. A byte order mark overrides `named`.
pub(super) fn declared(start: &[u8], named: Option<&'static Encoding>) -> Option<&'static Encoding> {
    Encoding::for_bom(start).map(|(marked, _)| marked).or(named).filter(|found| *found != UTF_8)
}

/// The text of `input` as UTF-8.
pub(super) struct Decoded<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    block: Cursor<Vec<u8>>,
}

impl<R> Decoded<R> {
    pub(super) fn new(input: R, encoding: &'static Encoding) -> Self {
        Self { input, decoder: Some(encoding.new_decoder_with_bom_removal()), block: Cursor::default() }
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.block.fill_buf()?.is_empty() {
            let Some(decoder) = &mut self.decoder else { break };
            let (bytes, mut block) = (self.input.fill_buf()?, vec![0; BLOCK_BYTES]);
            let is_last = bytes.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut block, is_last);
            self.input.consume(read);
            block.truncate(written);
            match result {
                DecoderResult::Malformed(..) => block.push(INVALID_BYTE),
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
            self.block = Cursor::new(block);
        }
        self.block.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_may_span_reads_and_malformed_input_stays_invalid() {
        let bytes: Vec<u8> = "\u{feff}é😀".encode_utf16().flat_map(u16::to_be_bytes).chain([0]).collect();
        let (input, mut text) = (io::BufReader::with_capacity(1, &bytes[..]), Vec::new());
        Decoded::new(input, declared(&bytes, parse_label("latin-1").ok()).unwrap())
            .read_to_end(&mut text)
            .unwrap();
        assert_eq!(text, ["é😀".as_bytes(), &[INVALID_BYTE]].concat());
    }
}
