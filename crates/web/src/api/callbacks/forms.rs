//! Reads the fields of an HTML form.

pub(super) type Fields = Vec<(String, String)>;

/// `None` if the content type is not that of a form.
pub(super) fn fields(content_type: &str, body: &[u8]) -> Option<Result<Fields, String>> {
    match content_type.split(';').next()?.trim().to_ascii_lowercase().as_str() {
        "application/x-www-form-urlencoded" if body.contains(&b'=') => {
            let is_latin = parameter(content_type, "charset").is_some_and(|it| it.eq_ignore_ascii_case("iso-8859-1"));
            Some(url_encoded(body, is_latin))
        }
        "multipart/form-data" => {
            let fields = parameter(content_type, "boundary").and_then(|boundary| multipart(body, boundary));
            Some(fields.ok_or_else(|| "the multipart form is malformed, or a field is not UTF-8".to_owned()))
        }
        _ => None,
    }
}

fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = header.split(';').filter_map(|parameter| parameter.trim().split_once('='));
    parameters.find(|(its, _)| its.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim_matches('"'))
}

fn url_encoded(body: &[u8], is_latin: bool) -> Result<Fields, String> {
    let text = |encoded: Option<&[u8]>| match unescape(encoded.unwrap_or_default()) {
        bytes if is_latin => Ok(bytes.into_iter().map(char::from).collect()),
        bytes => String::from_utf8(bytes).map_err(|_| "a field of the form is not UTF-8".to_owned()),
    };
    let pairs = body.trim_ascii().split(|byte| *byte == b'&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.splitn(2, |byte| *byte == b'='));
    pairs.map(|mut pair| Ok((text(pair.next())?, text(pair.next())?))).collect()
}

fn unescape(mut encoded: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let [first, rest @ ..] = encoded {
        let digits = rest.get(..2).filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let escaped = digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok());
        bytes.push(escaped.unwrap_or(if *first == b'+' { b' ' } else { *first }));
        encoded = if escaped.is_some() { &rest[2..] } else { rest };
    }
    bytes
}

/// Files are skipped. They remain in the raw body.
fn multipart(body: &[u8], boundary: &str) -> Option<Fields> {
    // One character for each byte, so that binary parts can be searched as text.
    let body: String = b"\r\n".iter().chain(body).copied().map(char::from).collect();
    let text = |part: &str| String::from_utf8(part.chars().filter_map(|byte| u8::try_from(byte).ok()).collect()).ok();
    let mut fields = Vec::new();
    for part in body.split(&format!("\r\n--{boundary}")).skip(1) {
        if part.starts_with("--") {
            return Some(fields);
        }
        let (headers, value) = part.split_once("\r\n\r\n")?;
        let disposition = headers.lines().find(|line| line.to_ascii_lowercase().starts_with("content-disposition:"))?;
        if parameter(disposition, "filename").is_none() {
            fields.push((text(parameter(disposition, "name")?)?, text(value)?));
        }
    }
    None
}
