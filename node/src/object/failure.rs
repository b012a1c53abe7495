//! Classifies errors of the object store: does the whole store fail, or only one object? Its client reports most of
//! that only as text.

use std::error::Error as _;

use object_store::Error;
use weft_store::disk::Shortage;

/// Characters of an error that are logged: 400. Stores put the code and the message first.
const DESCRIPTION_MAX: usize = 400;

/// Texts of errors that concern one object while the store itself works: S3 has archived the object, the object is
/// shorter than it was, or the same in a folder.
const OF_ONE_OBJECT: [&str; 3] = ["InvalidObjectState", "status code: 416", "Requested range was invalid"];

/// Metadata services that clients without credentials ask for the host's identity.
const HOST_IDENTITY: [&str; 2] = ["169.254.169.254", "metadata.google.internal"];

/// Whether the error concerns only this object, and not the whole store.
pub(super) fn is_of_one_object(error: &Error) -> bool {
    match error {
        // `AlreadyExists` is Azure's answer for an archived object.
        Error::NotFound { .. } | Error::Precondition { .. } | Error::AlreadyExists { .. } => true,
        error => {
            let said = error.to_string();
            OF_ONE_OBJECT.iter().any(|words| said.contains(words))
        }
    }
}

/// Whether the file system of a folder has no space left, or its quota is used up.
pub(super) fn is_full(error: &Error) -> bool {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.filter_map(|cause| cause.downcast_ref()).any(|cause| Shortage::of(cause) == Some(Shortage::Space))
}

/// The error as a single line of limited length: stores answer in multi-line XML.
pub(super) fn describe(error: &Error) -> String {
    // The outer error may list the names of a thousand objects, so only its source is used.
    let said = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    let line = said.split_whitespace().collect::<Vec<_>>().join(" ");
    let line: String = line.chars().take(DESCRIPTION_MAX).collect();
    if HOST_IDENTITY.iter().any(|host| line.contains(host)) {
        return format!(
            "no credentials found, neither in the environment (AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or those \
             of another provider) nor from the host: {line}"
        );
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generic(said: &str) -> Error {
        Error::Generic { store: "S3", source: said.into() }
    }

    #[test]
    fn errors_of_one_object_are_distinguished_from_a_failing_store() {
        let forbidden = |said: &str| Error::PermissionDenied { path: "pack".to_owned(), source: said.into() };
        assert!(is_of_one_object(&forbidden("403 Forbidden: <Error><Code>InvalidObjectState</Code></Error>")));
        assert!(is_of_one_object(&generic("non-2xx status code: 416 Range Not Satisfiable: ")));
        assert!(!is_of_one_object(&forbidden("403 Forbidden: <Error><Code>AccessDenied</Code></Error>")));
        assert!(!is_of_one_object(&generic("non-2xx status code: 503 Service Unavailable: ")));
    }

    #[test]
    fn descriptions_are_one_line_and_mention_missing_credentials() {
        assert_eq!(describe(&generic("503: <?xml?>\n<Error>\n  <Code>")), "503: <?xml?> <Error> <Code>");
        assert_eq!(describe(&generic(&"x".repeat(9000))).len(), DESCRIPTION_MAX);
        assert!(describe(&generic("PUT http://169.254.169.254/latest/api/token")).contains("AWS_ACCESS_KEY_ID"));
    }
}
