//! When peers accept this node's certificate, as far as dates decide that.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// A certificate is due for renewal at most so long before it expires.
const RENEWAL_NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);
/// A short-lived one is due in this last part of its life. Tools that renew certificates do so when a third is left.
const RENEWAL_PART: u32 = 5;

/// Moments since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// When peers begin to accept the certificate.
    pub from: Duration,
    /// When it, or a CA above it, should have been renewed.
    pub renewal: Duration,
    /// When it expires.
    pub until: Duration,
    /// The first expiry among it and the CAs above it. Peers may know a path that avoids an expired CA.
    pub chain_until: Duration,
}

impl Validity {
    /// The dates of a chain, and of its CA if that is among `authorities`. `None`: the first certificate cannot be read.
    pub(crate) fn of_chain(
        chain: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'_>],
    ) -> Option<Validity> {
        let parse = |der: &CertificateDer<'_>| Certificate::from_der(der).ok();
        let mut validity = Validity::of(&parse(chain.first()?)?);
        let chain: Vec<Certificate> = chain.iter().filter_map(parse).collect();
        let issuer = chain.last()?.tbs_certificate().issuer();
        let issuers =
            authorities.iter().filter_map(parse).filter(|ca| ca.tbs_certificate().subject() == issuer);
        // While a CA is being renewed, the files hold both of its certificates.
        let newest = issuers.map(|ca| Validity::of(&ca)).max_by_key(|validity| validity.until);
        for above in chain.iter().map(Validity::of).chain(newest) {
            validity.renewal = validity.renewal.min(above.renewal);
            validity.chain_until = validity.chain_until.min(above.until);
        }
        Some(validity)
    }

    fn of(certificate: &Certificate) -> Validity {
        let dates = certificate.tbs_certificate().validity();
        let from = dates.not_before.to_unix_duration();
        let until = dates.not_after.to_unix_duration();
        let notice = RENEWAL_NOTICE.min(until.saturating_sub(from) / RENEWAL_PART);
        Validity { from, renewal: until - notice, until, chain_until: until }
    }
}
