//! Tests of chat templates and tokenizers.

mod folders;
mod prompts;
mod requests;
mod shipped;
