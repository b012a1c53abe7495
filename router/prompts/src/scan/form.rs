//! Finds the model in a form (RFC 7578), as file uploads have it.

use std::ops::Range;

use memchr::memmem;

/// Longest preamble, and longest head of a part, that are searched.
const HEAD_BYTES_MAX: usize = 8 << 10;

/// The value of the part called `model`, and its position.
pub(super) fn model(body: &[u8]) -> Option<(&str, Range<usize>)> {
    let begin = &body[..body.len().min(HEAD_BYTES_MAX)];
    let first = if begin.starts_with(b"--") { 0 } else { memmem::find(begin, b"\r\n--")? + 2 };
    let mut at = first + memmem::find(&begin[first..], b"\r\n")?;
    let delimiter = [b"\r\n", body[first..at].trim_ascii_end()].concat();
    let delimiter = memmem::Finder::new(&delimiter);
    loop {
        let part = &body[at..][..delimiter.find(&body[at..])?];
        let head = memmem::find(&part[..part.len().min(HEAD_BYTES_MAX)], b"\r\n\r\n");
        if let Some(head) = head.filter(|head| is_of_model(&part[..*head])) {
            let value = at + head + 4..at + part.len();
            return Some((std::str::from_utf8(&body[value.clone()]).ok()?, value));
        }
        at += part.len() + delimiter.needle().len();
    }
}

/// Whether these headers of a part name it `model`. A parameter's value is a token or a quoted string (RFC 2183).
fn is_of_model(head: &[u8]) -> bool {
    let head = String::from_utf8_lossy(head);
    let headers = head.lines().filter_map(|line| line.split_once(':'));
    let dispositions = headers.filter(|(name, _)| name.eq_ignore_ascii_case("content-disposition"));
    let mut parameters = dispositions.flat_map(|(_, value)| value.split(';')).filter_map(|one| one.split_once('='));
    parameters
        .any(|(name, value)| name.trim().eq_ignore_ascii_case("name") && matches!(value.trim(), "model" | "\"model\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_found_however_a_client_writes_the_form() {
        let file = "--b\r\nContent-Disposition: form-data; name=file; filename=\"model\"\r\n\r\n\
                    Content-Disposition: form-data; name=\"model\"\r\n\r\ndecoy\r\n";
        for head in [
            "Content-Disposition: form-data; name=\"model\"",
            "Content-Type: text/plain; charset=utf-8\r\nContent-Disposition: form-data; name=model",
            "content-disposition:form-data;Name=model ; x=y\r\nContent-Length: 7",
        ] {
            for before in ["", "\r\n", "a preamble\r\n", file] {
                let form = format!("{before}--b\r\n{head}\r\n\r\nwhisper\r\n{file}--b--\r\n");
                let (name, at) = model(form.as_bytes()).unwrap();
                assert_eq!((name, &form[at]), ("whisper", "whisper"), "{form}");
            }
        }
        let other = "--b\r\nContent-Disposition: form-data; name=model_size\r\n\r\nlarge\r\n--b--";
        for form in ["", "--", "--b\r\n", "--\r\n--\r\n--", "RIFF", file, other] {
            assert_eq!(model(form.as_bytes()), None, "{form}");
        }
    }
}
