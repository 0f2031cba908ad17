use flate2::Compression;
use flate2::bufread::{GzEncoder, ZlibEncoder};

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
    let cases: [(&[&str], Vec<u8>); 6] = [
        (&["identity"], json.to_vec()),
        (&["GZIP"], gzip(json)),
        (&["x-gzip"], [gzip(&json[..5]), gzip(&json[5..])].concat()),
        (&["deflate"], zlib(json)),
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
fn zstd_is_decoded() {
    let body = zstd::encode_all(JSON.as_bytes(), 3).unwrap();
    assert_eq!(decode(&["zstd"], &body).unwrap(), JSON);
}

#[test]
fn byte_order_mark_is_removed() {
    let body = format!("\u{feff}{JSON}").into_bytes();
    assert_eq!(decode(&[], &body).unwrap(), JSON);
    assert_eq!(decode(&["gzip"], &gzip(&body)).unwrap(), JSON);
}

#[test]
fn errors_name_the_cause() {
    let whole = gzip(JSON.as_bytes());
    let cases: [(&[&str], &[u8], &str); 7] = [
        (&["br"], b"x", r#""br" is not supported"#),
        (&["gzip, gzip", "gzip, gzip"], b"x", "more than 3 compression layers"),
        (&["gzip"], JSON.as_bytes(), "not valid gzip"),
        (&["gzip"], &whole[..whole.len() - 1], "not valid gzip"),
        (&[], b"{\"Z\xfcrich\": 1}", "not UTF-8 text at byte 3"),
        (&[], b"\xff\xfe{\0}\0", "save it as UTF-8"),
        (&[], &whole, "send `Content-Encoding`"),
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
    let headers = HeaderMap::from_iter([(header::CONTENT_ENCODING, "gzip".parse().unwrap())]);
    let within = |budget: usize| {
        let mut reserved = 0;
        decode_json_body(&headers, fits.clone().into(), LIMIT_BYTES, |bytes| {
            reserved += bytes;
            reserved <= budget
        })
    };
    assert_eq!(within(LIMIT_BYTES).unwrap().len(), LIMIT_BYTES);
    assert_eq!(within(LIMIT_BYTES - 1), Err(BodyError::Overloaded));
}
