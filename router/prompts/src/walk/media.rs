//! Files that are embedded in a body, in Base64: images, sounds, documents.
//!
//! An engine makes some thousand tokens of such a file. If it counted as text, a photo of 3 MB would be a million
//! tokens.

use memchr::{memchr, memchr3, memmem};

/// Maximum number of bytes that a file counts for, however large it is: 4,096 tokens.
pub(crate) const BYTES_MAX: usize = 16 << 10;

/// How many bytes of a string do not count; 0: it is a text, or short.
pub(crate) fn surplus(string: &[u8]) -> usize {
    let surplus = string.len().saturating_sub(BYTES_MAX);
    if surplus > 0 && is_file(string) { surplus } else { 0 }
}

/// Whether a string of more than `BYTES_MAX` is a file, by itself or in a `data:` URL. APIs do not mark files in a
/// common way, but a text of that length has spaces, commas or full stops, or letters beyond ASCII, which may be
/// escaped.
fn is_file(string: &[u8]) -> bool {
    /// Maximum length of a `data:` URL up to its first comma.
    const HEAD_BYTES_MAX: usize = 128;
    let data = memchr(b',', &string[..HEAD_BYTES_MAX]).map_or(string, |comma| &string[comma + 1..]);
    memchr3(b' ', b',', b'.', data).is_none() && data.is_ascii() && memmem::find(data, b"\\u").is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::Scan;

    /// Bytes that the prompt counts for.
    fn counted(prompt: &str) -> usize {
        let body = format!(r#"{{"prompt":{prompt}}}"#);
        Scan::parse(body.as_bytes()).unwrap().text_bytes - r#"{"prompt":}"#.len()
    }

    #[test]
    fn a_file_counts_for_a_limited_size() {
        let photo = "/9j+A012".repeat(1 << 17);
        for string in [
            photo.clone(),
            photo.replace('/', r"\/"),
            format!("data:image/jpeg;base64,{photo}"),
            format!("data:audio/ogg; codecs=opus;base64,{photo}"),
        ] {
            // With its quotes.
            let one = BYTES_MAX + 2;
            assert_eq!(counted(&format!(r#""{string}""#)), one, "{}", &string[..40]);
            let beside = format!(r#"[{{"text":"and text","two":["{string}","{string}"]}}]"#);
            assert_eq!(counted(&beside), beside.len() - 2 * (string.len() - BYTES_MAX));
        }
        let small = format!(r#""{}""#, &photo[..BYTES_MAX]);
        assert_eq!(counted(&small), small.len());
    }

    #[test]
    fn a_text_counts_in_full() {
        for text in ["some words ", "one,two,", "x=a.b;", "東京都", r"\u6771\u4eac", "data:image/png;base64,AAAA "] {
            let prompt = format!(r#""{}""#, text.repeat(10_000));
            assert_eq!(counted(&prompt), prompt.len(), "{text}");
        }
    }
}
