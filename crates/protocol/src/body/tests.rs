use flate2::Compression;
use flate2::bufread::{DeflateEncoder, GzEncoder, ZlibEncoder};

use super::*;

const JSON: &str = r#"{"city": "Zürich 🏔"}"#;
const LIMIT_BYTES: usize = 1 << 20;

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    read_all(GzEncoder::new(bytes, Compression::fast()))
}

fn zlib(bytes: &[u8]) -> Vec<u8> {
    read_all(ZlibEncoder::new(bytes, Compression::fast()))
}

fn decode(codings: &[&str], body: &[u8]) -> Result<Bytes, BodyError> {
    let headers = codings.iter().map(|coding| (header::CONTENT_ENCODING, coding.parse().unwrap())).collect();
    decode_json_body(&headers, Bytes::copy_from_slice(body), LIMIT_BYTES, |_| true)
}

#[test]
fn compressed_bodies_are_decoded() {
    let json = JSON.as_bytes();
    let cases: [(&[&str], Vec<u8>); 11] = [
        (&["gzip"], json.to_vec()),
        (&["application/json"], json.to_vec()),
        (&["identity"], json.to_vec()),
        (&["UTF-8"], json.to_vec()),
        (&["GZIP"], gzip(json)),
        (&[], gzip(json)),
        (&["x-gzip"], [gzip(&json[..5]), gzip(&json[5..])].concat()),
        (&["deflate"], zlib(json)),
        (&["deflate"], read_all(DeflateEncoder::new(json, Compression::fast()))),
        (&["deflate, gzip"], gzip(&zlib(json))),
        (&["gzip", "deflate"], zlib(&gzip(json))),
    ];
    for (codings, body) in cases {
        assert_eq!(decode(codings, &body).unwrap(), JSON, "{codings:?}");
    }
    assert_eq!(decode(&["gzip"], b"").unwrap(), "");
}

#[cfg(feature = "node")]
#[test]
fn zstd_is_decoded_with_or_without_its_header() {
    let body = zstd::encode_all(JSON.as_bytes(), 3).unwrap();
    assert_eq!(decode(&["zstd"], &body).unwrap(), JSON);
    assert_eq!(decode(&[], &body).unwrap(), JSON);
}

#[test]
fn each_unicode_encoding_is_decoded_with_or_without_a_byte_order_mark() {
    for text in [JSON.to_owned(), format!("\u{feff}{JSON}")] {
        let bodies: [Vec<u8>; 5] = [
            text.bytes().collect(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
        ];
        for body in bodies {
            assert_eq!(decode(&[], &body).unwrap(), JSON, "{body:?}");
            assert_eq!(decode(&["gzip"], &gzip(&body)).unwrap(), JSON, "{body:?}");
        }
    }
}

#[test]
fn errors_name_the_cause() {
    let whole = gzip(JSON.as_bytes());
    let cases: [(&[&str], &[u8], &str); 7] = [
        (&["br"], b"x", r#""br" is not supported"#),
        (&["gzip, gzip", "gzip, gzip"], b"x", "more than 3 compression layers"),
        (&["gzip"], b"other bytes", "not valid gzip"),
        (&["gzip"], &whole[..whole.len() - 1], "not valid gzip"),
        (&[], b"{\"Z\xfcrich\": 1}", "not valid UTF-8 at byte 3"),
        (&[], b"\xff\xfe{\0}", "not valid UTF-16 at byte 2"),
        (&[], b"{\0\0\xd8}\0", "not valid UTF-16 at byte 2"),
    ];
    for (codings, body, cause) in cases {
        let error = decode(codings, body).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn the_decoded_size_is_limited_and_reserved() {
    let (fits, too_large) = (gzip(&vec![b' '; LIMIT_BYTES]), gzip(&vec![b' '; LIMIT_BYTES + 1]));
    assert_eq!(decode(&["gzip"], &too_large), Err(BodyError::TooLarge(LIMIT_BYTES)));
    assert_eq!(decode(&["gzip, gzip"], &gzip(&too_large)), Err(BodyError::TooLarge(LIMIT_BYTES)));
    let empty_members = gzip(&gzip(b"").repeat(10_000));
    assert_eq!(decode(&["gzip, gzip"], &empty_members), Err(BodyError::TooManyCodings));
    let within = |budget: usize| {
        let mut reserved = 0;
        decode_json_body(&HeaderMap::new(), fits.clone().into(), LIMIT_BYTES, |bytes| {
            reserved += bytes;
            reserved <= budget
        })
    };
    assert_eq!(within(LIMIT_BYTES).unwrap().len(), LIMIT_BYTES);
    assert_eq!(within(LIMIT_BYTES - 1), Err(BodyError::Overloaded));
}
