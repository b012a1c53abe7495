//! Accepts an engine's certificate that is itself among the trusted ones, as clients with OpenSSL do.
//!
//! `openssl req -x509` makes a CA's certificate, often with nothing but a common name. rustls accepts neither from a server.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Accepts certificates that a listed one has signed, and the listed ones.
#[derive(Debug)]
pub(super) struct ListedOrSigned {
    pub(super) listed: Vec<CertificateDer<'static>>,
    pub(super) signed: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for ListedOrSigned {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.listed.contains(shown) {
            return verify_listed(shown, name, now).map(|()| ServerCertVerified::assertion());
        }
        self.signed.verify_server_cert(shown, intermediates, name, ocsp, now).map_err(|error| {
            match X509Certificate::from_der(shown) {
                Ok((_, certificate)) if certificate.is_ca() => Error::General(
                    "the engine shows a CA's certificate that is not in `engine_tls.ca`: add it there".to_owned(),
                ),
                _ => error,
            }
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls12_signature(message, shown, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed.verify_tls13_signature(message, shown, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

/// A listed certificate needs no issuer, but has to be valid now, for servers, and for this name.
fn verify_listed(shown: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, certificate) = X509Certificate::from_der(shown).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let purposes = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    if purposes.is_some_and(|purposes| !purposes.value.server_auth) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    let has_only_common_name = matches!(certificate.subject_alternative_name(), Ok(None));
    let mut common_names = certificate.subject().iter_common_name().filter_map(|common| common.as_str().ok());
    if has_only_common_name && common_names.any(|common| common.eq_ignore_ascii_case(&name.to_str())) {
        return Ok(());
    }
    verify_server_name(&ParsedCertificate::try_from(shown)?, name)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

    use super::*;

    fn is_accepted(change: impl FnOnce(&mut CertificateParams)) -> bool {
        let mut params = CertificateParams::new(["engine".to_owned()]).unwrap();
        change(&mut params);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        verify_listed(certificate.der(), &"engine".try_into().unwrap(), UnixTime::now()).is_ok()
    }

    #[test]
    fn a_listed_certificate_still_needs_the_right_time_purpose_and_name() {
        let named = |alternative: &[&str], common: &str| {
            is_accepted(|params| {
                *params =
                    CertificateParams::new(alternative.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
                params.distinguished_name.push(DnType::CommonName, common);
            })
        };
        assert!(named(&["engine"], "other") && named(&[], "Engine"));
        assert!(!named(&["other"], "engine") && !named(&[], "other"));
        assert!(!is_accepted(|params| params.not_after = date_time_ymd(2020, 1, 1)));
        assert!(!is_accepted(|params| params.not_before = date_time_ymd(3000, 1, 1)));
        assert!(!is_accepted(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]));
    }
}
