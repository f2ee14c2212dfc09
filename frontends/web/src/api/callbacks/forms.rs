//! Parses the fields of an HTML form that is posted to a callback's URL, in URL-encoded or multipart format.

use std::convert::Infallible;

use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8};
use futures::{FutureExt, stream};
use percent_encoding::percent_decode;

pub(super) type Fields = Vec<(String, String)>;

/// `None` if the content type is not that of a form.
pub(super) fn fields(content_type: &str, body: &Bytes) -> Option<Result<Fields, String>> {
    match content_type.split(';').next()?.trim().to_ascii_lowercase().as_str() {
        "application/x-www-form-urlencoded" if body.contains(&b'=') => {
            let encoding = parameter(content_type, "charset").and_then(|label| Encoding::for_label(label.as_bytes()));
            Some(url_encoded(body, encoding.unwrap_or(UTF_8)))
        }
        "multipart/form-data" => {
            let fields =
                parameter(content_type, "boundary").and_then(|boundary| multipart(body, boundary).now_or_never()?);
            Some(fields.ok_or_else(|| "the multipart form is malformed, or a field is not UTF-8".to_owned()))
        }
        _ => None,
    }
}

fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = header.split(';').filter_map(|parameter| parameter.trim().split_once('='));
    parameters.find(|(its, _)| its.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim_matches('"'))
}

/// `form_urlencoded` would ignore the `charset`, and replace each byte that is not UTF-8.
fn url_encoded(body: &[u8], encoding: &'static Encoding) -> Result<Fields, String> {
    let text = |encoded: Option<&[u8]>| {
        let spaced: Vec<u8> =
            encoded.unwrap_or_default().iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
        let bytes: Vec<u8> = percent_decode(&spaced).collect();
        let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes);
        text.map(String::from).ok_or_else(|| format!("a field of the form is not {}", encoding.name()))
    };
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let pairs = body.trim_ascii().split(|byte| *byte == b'&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.splitn(2, |byte| *byte == b'='));
    pairs.map(|mut pair| Ok((text(pair.next())?, text(pair.next())?))).collect()
}

/// Files are skipped. They remain in the raw body.
async fn multipart(body: &Bytes, boundary: &str) -> Option<Fields> {
    let mut parts = multer::Multipart::new(stream::iter([Ok::<_, Infallible>(body.clone())]), boundary);
    let mut fields = Vec::new();
    while let Some(part) = parts.next_field().await.ok()? {
        if part.file_name().is_none() {
            fields.push((part.name()?.to_owned(), String::from_utf8(part.bytes().await.ok()?.into()).ok()?));
        }
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn both_kinds_of_form_are_read_back(sent in prop::collection::vec(("[a-zé;]{1,5}", "[ -~é\r\n]{0,9}"), 1..4)) {
            let escaped = |text| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string().replace("%20", "+");
            let pairs: Vec<_> = sent.iter().map(|(name, value)| format!("{}={}", escaped(name), escaped(value))).collect();
            for mark in ["", "\u{feff}"] {
                let read = fields("application/x-www-form-urlencoded", &format!("{mark}{}", pairs.join("&")).into());
                prop_assert_eq!(read, Some(Ok(sent.clone())));
            }

            let head = "--boundary\r\nContent-Disposition: form-data";
            let parts: String = sent.iter().map(|(name, value)| format!("{head}; name=\"{name}\"\r\n\r\n{value}\r\n")).collect();
            let kind = "multipart/form-data; boundary=boundary";
            prop_assert_eq!(fields(kind, &format!("{parts}--boundary--\r\n").into()), Some(Ok(sent)));
            prop_assert!(matches!(fields(kind, &parts.into()), Some(Err(_))));
        }
    }
}
