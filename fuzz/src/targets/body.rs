//! The body of a request: it is refused, or passed on with the caller's salt instead of any other. For any JSON parser,
//! nothing else may change. As a form, it may name a model. Its content is read, whatever it is.

use serde_json::{Map, Value};

pub(super) fn check(body: &[u8]) {
    let form = [b"--b\r\nContent-Disposition: form-data; name=", body, b"\r\n--b--"].concat();
    for form in [body, &form] {
        assert!(weft_router::testing::model_of_form(form).is_none_or(|model| model.len() < form.len()));
    }
    let Some(salted) = weft_router::testing::salted(body, "the caller's") else { return };
    assert_eq!(weft_router::testing::fingerprint(&salted), weft_router::testing::fingerprint(body));
    let Ok(mut before) = serde_json::from_slice::<Map<String, Value>>(body) else { return };
    let mut after: Map<String, Value> = serde_json::from_slice(&salted).expect("JSON stays JSON");
    assert_eq!(after.remove("cache_salt"), Some("the caller's".into()));
    before.remove("cache_salt");
    assert_eq!(before, after);
}
