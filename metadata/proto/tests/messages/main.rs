//! Tests of the metadata service's messages.

mod golden;
mod golden_accounts;
mod rubbish;
