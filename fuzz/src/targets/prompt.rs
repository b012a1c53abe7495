//! A request's prompt, in each of the four APIs, through template and tokenizer: it is refused, or always gives the
//! same tokens.

use std::sync::LazyLock;

use weft_tokens::ModelFiles;

static FILES: LazyLock<ModelFiles> = LazyLock::new(|| {
    let tokenizer = include_str!("../../../weft/assets/sim-8b/tokenizer.json");
    let config = include_str!("../../../weft/assets/sim-8b/tokenizer_config.json");
    ModelFiles::from_parts(tokenizer, config).expect("the shipped model is usable")
});

pub(super) fn check(input: (u8, &[u8])) {
    // The first byte selects the API, as in the seeds.
    let tokens = |body| match input.0 % 4 {
        0 => FILES.completion_prompt(body).ok(),
        1 => FILES.chat_prompt(body).ok(),
        2 => FILES.messages_prompt(body).ok(),
        _ => FILES.responses_prompt(body).ok(),
    };
    assert_eq!(tokens(input.1), tokens(input.1));
}
