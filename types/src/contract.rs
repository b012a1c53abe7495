//! Contracts: the properties on which all processes that share a model key must agree.

use std::fmt;
use std::ops::Range;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Checksum, ModelKey};

/// Index of a part in its contract.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PartId(pub u16);

/// A part of a block that certain ranks read and write. Parts may differ in size, and several ranks may share one.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Part {
    /// Size of this part in every block, in bytes.
    pub bytes: u64,
    /// Ranks of the engine that read and write it. There are several if they hold the same data.
    pub ranks: Vec<u16>,
}

/// The bytes that one rank reads and writes in every block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Share {
    /// The rank's part.
    pub part: PartId,
    /// Byte range of the part in a block.
    pub bytes: Range<u64>,
}

/// Why the parts of a contract cannot be assigned to ranks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ShareError {
    /// There are no parts, or more than [`PARTS_MAX`].
    #[error("a contract of {0} parts: expected 1 to {PARTS_MAX}, the ranks of one host")]
    Count(usize),
    /// No rank writes this part, so blocks would never be complete.
    #[error("no rank writes part {} of the contract", .0.0)]
    Orphan(PartId),
    /// The rank has no part, or several.
    #[error("rank {rank} has {parts} parts in the contract: expected one")]
    Rank {
        /// The rank.
        rank: u16,
        /// Number of its parts.
        parts: usize,
    },
}

/// Maximum number of parts of a block: 64, more than a host has devices.
pub const PARTS_MAX: usize = 64;

/// Layout in the contract of an engine whose connector is off.
const OFF_LAYOUT: &str = "off";

/// The agreed properties of one model key. Metadata keeps the contract of the first process that joins; a process that
/// joins later with a different one is refused with a [`ContractConflict`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Contract {
    /// The model key, with empty adapter and salt.
    pub model_key: ModelKey,
    /// Parts of a block, in the order of their [`PartId`].
    pub parts: Vec<Part>,
    /// Names that clients use for the model. Each resolves to `model_key`.
    pub aliases: Vec<String>,
    /// BLAKE3 of tokenizer.json, hex; empty when unknown.
    pub tokenizer: String,
    /// BLAKE3 of the chat template, hex; empty when unknown.
    pub chat_template: String,
}

/// A difference between two contracts for the same model key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error(
    "contract conflict on {field}: the cluster uses {agreed}, this process {offered}; start it with the cluster's \
     value, or give it another model name or revision"
)]
pub struct ContractConflict {
    /// Name of the field that differs.
    pub field: String,
    /// Value in the agreed contract.
    pub agreed: String,
    /// Value in the contract of the joining process.
    pub offered: String,
}

impl Contract {
    /// Contract of an engine with one rank, which holds whole blocks.
    #[must_use]
    pub fn of_one_rank(model_key: ModelKey, block_bytes: u64) -> Self {
        Self { model_key, parts: vec![Part { bytes: block_bytes, ranks: vec![0] }], ..Self::default() }
    }

    /// Contract of an engine whose connector is off. It has no blocks, and only gives routers the names of the model.
    #[must_use]
    pub fn off(aliases: Vec<String>) -> Self {
        let model = aliases.first().cloned().unwrap_or_default();
        let model_key = ModelKey { model, layout: OFF_LAYOUT.to_owned(), ..ModelKey::default() };
        Self { model_key, aliases, ..Self::default() }
    }

    /// Whether this is a contract of [`Self::off`].
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.parts.is_empty() && self.model_key.layout == OFF_LAYOUT
    }

    /// Size of a whole block in bytes. Saturates if an engine claims more than a `u64` holds.
    #[must_use]
    pub fn block_bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).fold(0, u64::saturating_add)
    }

    /// The bytes that a rank reads and writes in every block.
    ///
    /// # Errors
    /// The parts are invalid, or the rank does not have exactly one.
    pub fn share_of(&self, rank: u16) -> Result<Share, ShareError> {
        if !(1..=PARTS_MAX).contains(&self.parts.len()) {
            return Err(ShareError::Count(self.parts.len()));
        }
        let mut share = None;
        let mut parts = 0;
        let mut start = 0_u64;
        for (part, number) in self.parts.iter().zip(0..) {
            if part.ranks.is_empty() {
                return Err(ShareError::Orphan(PartId(number)));
            }
            let end = start.saturating_add(part.bytes);
            if part.ranks.contains(&rank) {
                parts += 1;
                share = Some(Share { part: PartId(number), bytes: start..end });
            }
            start = end;
        }
        share.filter(|_| parts == 1).ok_or(ShareError::Rank { rank, parts })
    }

    /// Short name of the contract in logs and file names: the checksum of its canonical model key.
    #[must_use]
    pub fn id(&self) -> ContractId {
        ContractId(Checksum::of(&self.model_key.canonical()))
    }

    /// Contracts of an engine's further hosts, if this is the contract of its first host. Each host has parts of its
    /// own, which are unknown here, so `parts` is empty.
    pub fn further_hosts(&self) -> impl Iterator<Item = Self> {
        /// How layouts identify the first host, followed by the number of hosts, as written by
        /// `connectors/weft_kv/vllm/identity/contract.py`.
        const FIRST: &str = ":host0of";
        let layout = &self.model_key.layout;
        let hosts = layout.split_once(FIRST).and_then(|(_, rest)| rest.split(':').next()?.parse::<u8>().ok());
        (1..hosts.unwrap_or(0)).map(move |host| {
            let layout = layout.replace(FIRST, &format!(":host{host}of"));
            Self { model_key: ModelKey { layout, ..self.model_key.clone() }, parts: Vec::new(), ..self.clone() }
        })
    }

    /// Number of GPUs of an engine: one for each rank on each of its hosts. With the component `repeated` in its layout, each
    /// attaches as two ranks: the second has the layers that all have alike.
    #[must_use]
    pub fn gpus(&self) -> u32 {
        let is_twice = self.model_key.layout.split(':').any(|component| component == "repeated");
        let ranks = self.parts.iter().map(|part| part.ranks.len()).sum::<usize>() / (1 + usize::from(is_twice));
        (ranks.max(1) * (1 + self.further_hosts().count())) as u32
    }

    /// Checks that `offered` matches this, the agreed contract. Aliases are not compared, since they are merged. An
    /// empty digest matches any other.
    ///
    /// # Errors
    /// The first field that differs, with both values.
    pub fn check(&self, offered: &Self) -> Result<(), ContractConflict> {
        let conflict = |field: &str, agreed: &dyn fmt::Debug, offered: &dyn fmt::Debug| {
            Err(ContractConflict {
                field: field.to_owned(),
                agreed: format!("{agreed:?}"),
                offered: format!("{offered:?}"),
            })
        };
        let known = |a: &str, b: &str| !a.is_empty() && !b.is_empty() && a != b;
        if self.model_key != offered.model_key {
            return conflict("model_key", &self.model_key, &offered.model_key);
        }
        if self.parts != offered.parts {
            return conflict("parts", &self.parts, &offered.parts);
        }
        if known(&self.tokenizer, &offered.tokenizer) {
            return conflict("tokenizer", &self.tokenizer, &offered.tokenizer);
        }
        if known(&self.chat_template, &offered.chat_template) {
            return conflict("chat_template", &self.chat_template, &offered.chat_template);
        }
        Ok(())
    }
}

/// Short name of a contract, for logs and file names. Use `Contract::check` to compare contracts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ContractId(Checksum);

impl ContractId {
    /// Checksum of the canonical model key.
    #[must_use]
    pub const fn checksum(self) -> Checksum {
        self.0
    }
}

impl fmt::Display for ContractId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Serialised as a number on the wire, but as text in JSON, since many JSON parsers round 64-bit numbers.
impl Serialize for ContractId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => self.0.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for ContractId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return Checksum::deserialize(deserializer).map(Self);
        }
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map(|number| Self(Checksum::from_u64(number))).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contract(parts: &[(u64, &[u16])]) -> Contract {
        let parts = parts.iter().map(|(bytes, ranks)| Part { bytes: *bytes, ranks: ranks.to_vec() }).collect();
        Contract { parts, ..Contract::default() }
    }

    #[test]
    fn a_rank_has_one_part_and_ranks_may_share_it() {
        let uneven = contract(&[(30, &[0, 1]), (20, &[2])]);
        let first = Share { part: PartId(0), bytes: 0..30 };
        assert_eq!((uneven.share_of(0), uneven.share_of(1)), (Ok(first.clone()), Ok(first)));
        assert_eq!(uneven.share_of(2), Ok(Share { part: PartId(1), bytes: 30..50 }));
        assert_eq!(uneven.share_of(3), Err(ShareError::Rank { rank: 3, parts: 0 }));
        assert_eq!(contract(&[(1, &[0]), (1, &[0])]).share_of(0), Err(ShareError::Rank { rank: 0, parts: 2 }));
        assert_eq!(contract(&[(1, &[0]), (1, &[])]).share_of(0), Err(ShareError::Orphan(PartId(1))));
        assert_eq!(contract(&[]).share_of(0), Err(ShareError::Count(0)));
    }

    #[test]
    fn the_first_hosts_contract_determines_those_of_the_others() {
        let layouts = |layout: &str| -> Vec<String> {
            let model_key = ModelKey { layout: layout.to_owned(), ..ModelKey::default() };
            let first = Contract { model_key, ..Contract::default() };
            first.further_hosts().map(|contract| contract.model_key.layout).collect()
        };
        assert_eq!(layouts("vllm-2:pp3:host0of3:avx2"), ["vllm-2:pp3:host1of3:avx2", "vllm-2:pp3:host2of3:avx2"]);
        assert!(layouts("vllm-2:pp3").is_empty());
    }

    #[test]
    fn ranks_that_attach_twice_count_as_one_gpu() {
        let mut twice = contract(&[(8, &[0]), (8, &[1]), (2, &[2, 3])]);
        assert_eq!(twice.gpus(), 4);
        twice.model_key.layout = "vllm-2:S1:repeated:S2".to_owned();
        assert_eq!(twice.gpus(), 2);
    }

    #[test]
    fn absurd_part_sizes_saturate_instead_of_wrapping() {
        let absurd = contract(&[(u64::MAX, &[0]), (2, &[1])]);
        assert_eq!(absurd.block_bytes(), u64::MAX);
        assert_eq!(absurd.share_of(1), Ok(Share { part: PartId(1), bytes: u64::MAX..u64::MAX }));
    }
}
