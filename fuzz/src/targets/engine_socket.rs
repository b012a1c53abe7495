//! Messages between an engine and its node: each is refused, or decoded so that encoding it again is stable.

use weft_attach::{ToEngine, ToNode};

pub(super) fn check(input: (u16, &[u8])) {
    let (kind, bytes) = input;
    if let Ok(Some(message)) = ToNode::decode(kind, bytes) {
        let (_, encoded) = message.encode();
        let again = ToNode::decode(kind, &encoded).expect("what was encoded is decoded").expect("of the same kind");
        assert_eq!(again.encode().1, encoded);
        if let ToNode::Identify(request) = message
            && let Ok(identity) = request.identity.checked()
        {
            assert_eq!(identity.clone().checked(), Ok(identity));
        }
    }
    if let Ok(Some(message)) = ToEngine::decode(kind, bytes) {
        let (_, encoded) = message.encode();
        let again = ToEngine::decode(kind, &encoded).expect("what was encoded is decoded").expect("of the same kind");
        assert_eq!(again.encode().1, encoded);
    }
}
