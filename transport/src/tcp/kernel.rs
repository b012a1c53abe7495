//! Hands the keys of one direction to the kernel, which then encrypts or decrypts
//! (`Documentation/networking/tls.rst` of Linux 6.1). Blocks are then sent from their arena without a copy in this process.

use nix::libc::{TLS_1_3_VERSION, TLS_CIPHER_AES_GCM_128, tls_crypto_info, tls12_crypto_info_aes_gcm_128};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{TcpTlsRx, TcpTlsTx, TcpUlp, TlsCryptoInfo};
use rustls::ConnectionTrafficSecrets;
use tokio::net::TcpStream;

use super::records::Keys;

/// Whether the kernel encrypts all that is written from now on.
pub(super) fn encrypts(tcp: &TcpStream, keys: &Keys) -> bool {
    prepare(tcp, keys).is_some_and(|info| setsockopt(tcp, TcpTlsTx, &info).is_ok())
}

/// Whether the kernel decrypts all that is read from now on. Nothing of the next record may have been read.
pub(super) fn decrypts(tcp: &TcpStream, keys: &Keys) -> bool {
    prepare(tcp, keys).is_some_and(|info| setsockopt(tcp, TcpTlsRx, &info).is_ok())
}

/// `None` without the kernel's module `tls`. Until it has keys, that module passes all bytes unchanged.
fn prepare(tcp: &TcpStream, (next, secrets): &Keys) -> Option<TlsCryptoInfo> {
    // The cipher that all releases prefer.
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else { return None };
    let (salt, iv) = iv.as_ref().split_first_chunk()?;
    let info = tls12_crypto_info_aes_gcm_128 {
        info: tls_crypto_info { version: TLS_1_3_VERSION, cipher_type: TLS_CIPHER_AES_GCM_128 },
        iv: iv.try_into().ok()?,
        key: key.as_ref().try_into().ok()?,
        salt: *salt,
        rec_seq: next.to_be_bytes(),
    };
    setsockopt(tcp, TcpUlp::default(), b"tls").ok()?;
    Some(TlsCryptoInfo::Aes128Gcm(info))
}
