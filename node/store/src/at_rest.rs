//! Encryption of records: AES-256-GCM, with a separate key for each record.
//!
//! ```text
//!   master key, the same for all that share a store ┐
//!   the block's owner, and its secret               ├─ BLAKE3 ─► key of this one record
//!   16 random bytes, written beside the data        ┘
//! ```
//!
//! # Invariants
//! - each key encrypts one record only, so its nonce is never used again, whatever is rewritten, torn, lost or copied;
//! - owners' secrets are in memory only: with a store and the master key alone, nobody can read blocks of an owner
//!   whose secret is gone, nor of one that was never known;
//! - where keys are configured, unencrypted data is not read: anyone who can write to a disk or a bucket still cannot
//!   inject blocks;
//! - the checksum made by a block's writer cannot be read without the key: it would confirm a guess of the block's
//!   content.

use std::fmt;

use hashbrown::HashMap;
use parking_lot::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::SystemRandom;
use weft_types::{AtRestSecret, Checksum, Owner, Salt};

use crate::disk::format::{Envelope, PAGE_BYTES, Page, RecordHeader, StoreId};

/// Context string for deriving the keys of records.
const CONTEXT: &str = "weft 2026-12 key of a record";

/// Context string for deriving the names of master keys.
const NAME_CONTEXT: &str = "weft 2026-12 name of a master key";

/// The secret that each owner adds to the master key; `None`: none.
pub type AtRestSecrets = HashMap<Owner, Option<AtRestSecret>>;

/// Keys to read and write encrypted records.
pub struct AtRestKeys {
    master: [u8; 32],
    owners: RwLock<Owners>,
    /// Secret for owners that are not known. It is random, so what is written for them can be read only until this
    /// process ends.
    others: AtRestSecret,
}

enum Owners {
    /// This process gets no secrets: all keys depend on the master key alone.
    MasterKeyOnly,
    /// The secrets were not set yet.
    Awaited,
    Known(AtRestSecrets),
}

/// Why a record's data cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unreadable {
    /// It is damaged.
    Corrupt,
    /// The key of its owner is not known yet.
    NoKey,
    /// It was written under another key, or only one side uses encryption.
    OtherKey,
}

/// What is derived for one record.
struct RecordKey {
    key: LessSafeKey,
    /// Identifies the key without revealing it.
    check: [u8; 8],
    /// XORed with the writer's checksum to hide it.
    mask: u64,
}

impl AtRestKeys {
    /// For a process that gets no secrets of owners: the master key opens all records.
    #[must_use]
    pub fn with_master_only(master: [u8; 32]) -> Self {
        Self::new(master, Owners::MasterKeyOnly)
    }

    /// For a process that gets the owners' secrets through [`AtRestKeys::set_secrets`]. Until then, only blocks without
    /// an owner have keys, which depend on the master key alone.
    #[must_use]
    pub fn awaiting_secrets(master: [u8; 32]) -> Self {
        Self::new(master, Owners::Awaited)
    }

    fn new(master: [u8; 32], owners: Owners) -> Self {
        Self { master, owners: RwLock::new(owners), others: AtRestSecret::of(&Salt::from_bytes(random())) }
    }

    /// Identifies the master key without revealing anything about it.
    #[must_use]
    pub fn name(&self) -> [u8; 8] {
        let derived = blake3::derive_key(NAME_CONTEXT, &self.master);
        *derived.first_chunk().expect("32 bytes begin with 8")
    }

    /// Replaces the secrets of all known owners. Those of owners that are not listed are forgotten.
    pub fn set_secrets(&self, secrets: AtRestSecrets) {
        *self.owners.write() = Owners::Known(secrets);
    }

    /// Whether there is a key for this owner's blocks. Without one, they cannot be written.
    #[must_use]
    pub fn has_key(&self, owner: Owner) -> bool {
        self.secret(owner).is_some()
    }

    /// Whether what is written for this owner can be read by another process.
    #[must_use]
    pub fn has_lasting_key(&self, owner: Owner) -> bool {
        self.secret(owner).is_some_and(|secret| secret != Some(self.others))
    }

    /// Encrypts something other than a block, under the master key alone.
    #[must_use]
    pub fn seal(&self, mut data: Vec<u8>) -> Vec<u8> {
        let salt = random();
        let RecordKey { key, .. } = self.derive(Owner::NOBODY, None, &salt);
        key.seal_in_place_append_tag(fixed_nonce(), Aad::empty(), &mut data).expect("it is shorter than 64 GiB");
        data.extend(salt);
        data
    }

    /// Undoes [`AtRestKeys::seal`] in place; `None`: the data is damaged, or has another key.
    pub fn unseal<'a>(&self, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (data, salt) = sealed.split_last_chunk_mut()?;
        let RecordKey { key, .. } = self.derive(Owner::NOBODY, None, salt);
        Some(key.open_in_place(fixed_nonce(), Aad::empty(), data).ok()?)
    }

    fn secret(&self, owner: Owner) -> Option<Option<AtRestSecret>> {
        match &*self.owners.read() {
            _ if owner == Owner::NOBODY => Some(None),
            Owners::MasterKeyOnly => Some(None),
            Owners::Awaited => None,
            Owners::Known(secrets) => Some(secrets.get(&owner).copied().unwrap_or(Some(self.others))),
        }
    }

    fn derive(&self, owner: Owner, secret: Option<AtRestSecret>, salt: &[u8; 16]) -> RecordKey {
        let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
        hasher.update(&self.master).update(&owner.to_bytes()).update(salt);
        if let Some(secret) = secret {
            hasher.update(secret.reveal());
        }
        let mut key = [0; 32];
        let mut check = [0; 8];
        let mut mask = [0; 8];
        let mut derived = hasher.finalize_xof();
        derived.fill(&mut key);
        derived.fill(&mut check);
        derived.fill(&mut mask);
        let key = UnboundKey::new(&AES_256_GCM, &key).expect("a key of AES-256 has 32 bytes");
        RecordKey { key: LessSafeKey::new(key), check, mask: u64::from_le_bytes(mask) }
    }
}

impl RecordHeader {
    /// Encrypts the record's data in place, after it was compressed. From then on, `checksum` is that of the encrypted
    /// data, so that torn records are detected without any key.
    pub fn encrypt(&mut self, keys: &AtRestKeys, store: StoreId, data: &mut [u8]) {
        let of_block = match &mut self.compressed {
            Some(compressed) => std::mem::replace(&mut compressed.checksum, Checksum::from_u64(0)),
            None => self.checksum,
        };
        let secret = keys.secret(self.owner).unwrap_or(Some(keys.others));
        let salt = random();
        let RecordKey { key, check, mask } = keys.derive(self.owner, secret, &salt);
        let tag = key.seal_in_place_separate_tag(fixed_nonce(), Aad::from(self.bound(store)), data);
        let tag = tag.expect("a block is shorter than the 64 GiB that GCM takes");
        let tag = tag.as_ref().try_into().expect("GCM's tag has 16 bytes");
        self.envelope = Some(Envelope { salt, check, checksum: of_block.get() ^ mask, tag });
        self.checksum = Checksum::of(data);
    }

    /// Verifies the record's data, which is not compressed, and decrypts it in place if it is encrypted. Returns the
    /// checksum made by the block's writer.
    ///
    /// # Errors
    /// The data cannot be used. The content of `data` is then arbitrary.
    pub fn open(&self, keys: Option<&AtRestKeys>, store: StoreId, data: &mut [u8]) -> Result<Checksum, Unreadable> {
        let checksum = self.decrypt(keys, store, data)?;
        if Checksum::of(data) == checksum { Ok(checksum) } else { Err(Unreadable::Corrupt) }
    }

    /// Decrypts the record's data in place if it is encrypted. Returns the checksum made by the block's writer, which is
    /// still to be compared with that of the block.
    pub(crate) fn decrypt(
        &self,
        keys: Option<&AtRestKeys>,
        store: StoreId,
        data: &mut [u8],
    ) -> Result<Checksum, Unreadable> {
        match (keys, &self.envelope) {
            (None, None) => Ok(self.compressed.map_or(self.checksum, |compressed| compressed.checksum)),
            (Some(keys), Some(envelope)) => {
                let secret = keys.secret(self.owner).ok_or(Unreadable::NoKey)?;
                let RecordKey { key, check, mask } = keys.derive(self.owner, secret, &envelope.salt);
                if check != envelope.check {
                    return Err(Unreadable::OtherKey);
                }
                let bound = Aad::from(self.bound(store));
                key.open_in_place_separate_tag(fixed_nonce(), bound, envelope.tag.into(), data, 0..)
                    .map_err(|_| Unreadable::Corrupt)?;
                Ok(Checksum::from_u64(envelope.checksum ^ mask))
            }
            _ => Err(Unreadable::OtherKey),
        }
    }

    /// Additional authenticated data: binds the data to everything else in the header, including its position on disk.
    fn bound(&self, store: StoreId) -> Page {
        let mut page = [0; PAGE_BYTES];
        Self { checksum: Checksum::from_u64(0), envelope: None, ..self.clone() }.encode(store, &mut page);
        page
    }
}

/// The same nonce for every key, since each key encrypts once.
fn fixed_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn random<const N: usize>() -> [u8; N]
where
    [u8; N]: ring::rand::RandomlyConstructable,
{
    ring::rand::generate(&SystemRandom::new()).expect("the system has random bytes").expose()
}

/// Leaves the keys out.
impl fmt::Debug for AtRestKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AtRestKeys").finish_non_exhaustive()
    }
}
