//! How many output tokens responses have, by model and tenant.

use super::ewma::Ewma;

/// Mean lengths of the last 50 responses.
#[derive(Debug)]
pub(crate) struct Lengths {
    all: Ewma<50>,
    /// Those of a model and its tenants, by a number that stands for them. Some share a bucket, which blurs their
    /// lengths a little and takes no more memory, however many tenants there are.
    of: Box<[Ewma<50>; Self::BUCKETS]>,
}

impl Lengths {
    const BUCKETS: usize = 256;
    /// Output tokens that are assumed at first, as if two responses had had them: those of a typical chat.
    const ASSUMED: f64 = 200.0;

    /// Learns from a response with so many tokens. `space`: as in [`Beginning::new`](crate::Beginning::new).
    pub(crate) fn add(&mut self, space: u64, tokens: u32) {
        self.all.add(tokens.into(), 1.0);
        self.of[bucket(space)].add(tokens.into(), 1.0);
    }

    /// The expected output tokens of a response.
    pub(crate) fn expected(&self, space: u64) -> f64 {
        self.of[bucket(space)].mean(self.all.mean(Self::ASSUMED, 2.0), 2.0)
    }
}

impl Default for Lengths {
    fn default() -> Self {
        Self { all: Ewma::default(), of: Box::new([Ewma::default(); Self::BUCKETS]) }
    }
}

fn bucket(space: u64) -> usize {
    (space % Lengths::BUCKETS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_has_its_own_length_and_a_new_one_that_of_all() {
        let mut lengths = Lengths::default();
        assert_eq!(lengths.expected(1), 200.0);
        for _ in 0..200 {
            lengths.add(1, 1000);
            lengths.add(2, 10);
        }
        let expected = [1, 2, 3].map(|space| lengths.expected(space).round());
        assert!(expected[0] > 950.0 && expected[1] < 50.0 && (400.0..600.0).contains(&expected[2]), "{expected:?}");
    }
}
