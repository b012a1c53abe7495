//! Reads manifests as `kubectl -f` 1.34 does: a file or a folder, in UTF-8 or UTF-16, with YAML or a sequence of JSON objects.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_json::{Deserializer, Value};
use serde_saphyr::DuplicateKeyPolicy;

/// Largest file: some thousands of manifests.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// One object, as it is written.
#[derive(Debug)]
pub(super) struct Document {
    /// Number of its first line in the file.
    line: usize,
    pub(super) text: String,
}

/// The manifests in a folder, by name; or else the path itself.
pub(super) fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| {
        file.is_file() && file.extension().is_some_and(|it| it == "yaml" || it == "yml" || it == "json")
    });
    files.sort();
    if files.is_empty() {
        return Err(io::Error::other("the folder has no file that ends with .yaml, .yml or .json"));
    }
    Ok(files)
}

/// The text of a file; `-`: of standard input.
pub(super) fn read(file: &Path) -> io::Result<String> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it has more than 64 MiB: split it"));
    }
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf_16(&bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf_16(&bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    text.ok_or_else(|| io::Error::other("it is neither UTF-8 nor UTF-16: save it as UTF-8"))
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks() else { return None };
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
}

/// The documents of a text. A line that begins with `---` begins another.
pub(super) fn split(input: &str) -> Vec<Document> {
    let input = input.trim_start_matches('\u{feff}');
    if let Some(objects) = json_sequence(input) {
        return objects;
    }
    let mut documents: Vec<Document> = Vec::new();
    for (number, line) in (1..).zip(input.split_inclusive('\n')) {
        match documents.last_mut() {
            Some(document) if !begins_document(line) => document.text.push_str(line),
            _ => documents.push(Document { line: number, text: line.to_owned() }),
        }
    }
    documents
}

pub(super) fn begins_document(text: &str) -> bool {
    text.strip_prefix("---").is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace))
}

/// Several JSON objects, as `jq` prints them, each made a document of YAML; `None`: the text is something else.
fn json_sequence(input: &str) -> Option<Vec<Document>> {
    let mut objects = Deserializer::from_str(input).into_iter::<Value>();
    let mut documents = Vec::new();
    let mut from = 0;
    let mut line = 1;
    while let Some(parsed) = objects.next() {
        let object = parsed.ok().filter(Value::is_object)?;
        // Written anew, since YAML has no pairs of surrogates, and no tabs for indentation.
        documents.push(Document { line, text: format!("---\n{object:#}\n") });
        let text = &input[from..objects.byte_offset()];
        from += text.len();
        line += text.matches('\n').count();
    }
    (documents.len() > 1).then_some(documents)
}

impl Document {
    /// Its object. Of a key that is repeated, the last value counts.
    pub(super) fn parse(&self) -> Result<Value, String> {
        if let Ok(object) = serde_json::from_str(self.text.trim_start_matches("---\n")) {
            return Ok(object);
        }
        let options =
            serde_saphyr::options! { legacy_octal_numbers: true, duplicate_keys: DuplicateKeyPolicy::LastWins };
        let parsed = serde_saphyr::from_str_with_options::<Option<Value>>(&self.text, options);
        parsed.map(Option::unwrap_or_default).map_err(|error| self.fault(&error) + &self.invisible_fault())
    }

    /// A message about it.
    pub(super) fn fault(&self, error: &dyn std::error::Error) -> String {
        format!("in the document that begins at line {}: {error}", self.line)
    }

    /// A hint at no-break spaces, which come with text from web pages, and look like spaces in the parser's excerpt.
    fn invisible_fault(&self) -> String {
        match self.text.lines().position(|line| line.contains('\u{a0}')) {
            Some(at) => format!("\nLine {} has a no-break space: replace it with a plain one", self.line + at),
            None => String::new(),
        }
    }
}
