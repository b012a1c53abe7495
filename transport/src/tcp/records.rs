//! TLS 1.3 records (RFC 8446, section 5) with the keys of a finished handshake.
//!
//! rustls encrypts and decrypts them. Only their framing is done here, since a whole rustls connection copies each byte once
//! more at each end. Keys are never updated: a connection ends before they are worn out.

use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, Iv, MessageDecrypter, MessageEncrypter, OutboundChunks, OutboundPlainMessage,
};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, Tls13CipherSuite};
use weft_transport_proto::record;

use super::error::TcpError;

pub(super) const RECORD_BYTES_MAX: usize = record::HEADER_BYTES + record::CIPHERTEXT_BYTES_MAX;

/// The keys of one direction, and the number of its next record.
pub(super) type Keys = (u64, ConnectionTrafficSecrets);

/// Encrypts records.
pub(super) struct Sealer {
    cipher: Box<dyn MessageEncrypter>,
    next: u64,
}

/// Decrypts records.
pub(super) struct Opener {
    cipher: Box<dyn MessageDecrypter>,
    next: u64,
}

impl Sealer {
    pub(super) fn new(suite: &Tls13CipherSuite, (next, secrets): Keys) -> Result<Self, Error> {
        let (key, iv) = key_and_iv(secrets)?;
        Ok(Self { cipher: suite.aead_alg.encrypter(key, iv), next })
    }

    /// The record of up to [`record::PLAINTEXT_BYTES_MAX`].
    pub(super) fn seal(&mut self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        let payload = OutboundChunks::Single(plain);
        let message =
            OutboundPlainMessage { typ: ContentType::ApplicationData, version: ProtocolVersion::TLSv1_2, payload };
        let sealed = self.cipher.encrypt(message, self.next)?;
        self.next += 1;
        Ok(sealed.encode())
    }
}

impl Opener {
    pub(super) fn new(suite: &Tls13CipherSuite, (next, secrets): Keys) -> Result<Self, Error> {
        let (key, iv) = key_and_iv(secrets)?;
        Ok(Self { cipher: suite.aead_alg.decrypter(key, iv), next })
    }

    /// Decrypts the first record of `bytes` in place. Returns its length and its plaintext; `None` if it is incomplete.
    pub(super) fn open<'b>(&mut self, bytes: &'b mut [u8]) -> Result<Option<(usize, &'b [u8])>, TcpError> {
        let Some(body) = record::ciphertext(bytes)? else { return Ok(None) };
        let length = body.end;
        let message =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, &mut bytes[body]);
        let plain = self.cipher.decrypt(message, self.next)?;
        self.next += 1;
        // Alerts end a connection, and so does a key update.
        if plain.typ == ContentType::ApplicationData {
            Ok(Some((length, plain.payload)))
        } else {
            Err(TcpError::Closed)
        }
    }
}

fn key_and_iv(secrets: ConnectionTrafficSecrets) -> Result<(AeadKey, Iv), Error> {
    use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
    match secrets {
        Aes128Gcm { key, iv } | Aes256Gcm { key, iv } | Chacha20Poly1305 { key, iv } => Ok((key, iv)),
        _ => Err(Error::General("the cipher is none of those that were offered".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::ring::cipher_suite::TLS13_AES_256_GCM_SHA384;

    use super::*;

    fn keys() -> Keys {
        (5, ConnectionTrafficSecrets::Aes256Gcm { key: [7; 32].into(), iv: [9; 12].into() })
    }

    #[test]
    fn a_record_opens_only_whole_unchanged_and_in_its_turn() {
        let suite = TLS13_AES_256_GCM_SHA384.tls13().unwrap();
        let mut sealer = Sealer::new(suite, keys()).unwrap();
        let [first, second] = [b"one", b"two"].map(|plain| sealer.seal(plain).unwrap());
        let opens = |bytes: &[u8]| {
            let mut opener = Opener::new(suite, keys()).unwrap();
            opener.open(&mut bytes.to_vec()).map(|opened| opened.map(|(length, plain)| (length, plain.to_vec())))
        };
        assert_eq!(opens(&[&first[..], &second].concat()).unwrap(), Some((first.len(), b"one".to_vec())));
        assert_eq!(opens(&first[..first.len() - 1]).unwrap(), None);
        assert!(opens(&second).is_err(), "one was left out");
        for at in 0..first.len() {
            let mut changed = first.clone();
            changed[at] ^= 1;
            assert!(!matches!(opens(&changed), Ok(Some(_))), "byte {at}");
        }
    }
}
