//! What engines count about their identities, and report to their node.

use prometheus::{IntCounter, IntCounterVec, Registry};
use weft_attach::{Counts, UnidentifiedReason};
use weft_types::{by_label, metrics};

metrics! {
    /// Sums over all engines.
    pub(crate) struct IdentityMetrics {
        unidentified: UnidentifiedRequests,
        verifications: Verifications,
        /// Tokens that engines computed, although they could have loaded them, to compare both.
        verified_tokens: IntCounter("weft_node_verified_tokens_total"),
        /// Blocks with NaN or infinity that engines have computed, and not stored.
        non_finite: IntCounter("weft_node_non_finite_blocks_total"),
    }
}

by_label! {
    /// Requests for which engines neither loaded nor stored blocks, by what they could not identify.
    pub(crate) struct UnidentifiedRequests("weft_node_unidentified_requests_total"; "reason") {
        weights,
        adapter,
        media,
        embeddings,
        streamed_input,
        stale_cache,
    }
}

/// Comparisons of computed with stored KV. Declared by hand, since `match` cannot be the name of a field.
#[derive(Clone, Debug)]
pub(crate) struct Verifications {
    matches: IntCounter,
    mismatches: IntCounter,
}

metrics! {
    struct VerificationFamily {
        /// Comparisons of KV that an engine computed with the blocks that it could have loaded, by result.
        results: IntCounterVec("weft_node_verifications_total"; "result"),
    }
}

impl Verifications {
    fn register(registry: &Registry) -> Self {
        let results = VerificationFamily::register(registry).results;
        Self { matches: results.with_label_values(&["match"]), mismatches: results.with_label_values(&["mismatch"]) }
    }
}

impl IdentityMetrics {
    /// Adds what an engine has counted.
    pub(crate) fn add(&self, counts: &Counts) {
        for (reason, requests) in &counts.unidentified {
            let counter = match reason {
                UnidentifiedReason::Weights => &self.unidentified.weights,
                UnidentifiedReason::Adapter => &self.unidentified.adapter,
                UnidentifiedReason::Media => &self.unidentified.media,
                UnidentifiedReason::Embeddings => &self.unidentified.embeddings,
                UnidentifiedReason::StreamedInput => &self.unidentified.streamed_input,
                UnidentifiedReason::StaleCache => &self.unidentified.stale_cache,
            };
            counter.inc_by(*requests);
        }
        self.verifications.matches.inc_by(counts.matches);
        self.verifications.mismatches.inc_by(counts.mismatches);
        self.verified_tokens.inc_by(counts.verified_tokens);
        self.non_finite.inc_by(counts.non_finite_blocks);
    }
}
