//! Says why TLS connections fail, once a minute for each peer and reason: whoever comes again and again with a wrong
//! certificate shall not fill the log.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// The same is said again after this.
const SILENCE: Duration = Duration::from_secs(60);
/// Reasons remembered; while there are more, nothing new is said.
const MOST: usize = 1000;

/// See the module's documentation.
#[derive(Default)]
pub struct Failures(Mutex<HashMap<(IpAddr, String), Instant>>);

impl Failures {
    /// Notes why a connection with `peer` has failed.
    pub fn note(&self, peer: IpAddr, error: &Error) {
        let why = explain(error);
        if self.is_news(peer, &why, Instant::now()) {
            tracing::warn!("TLS with {peer} failed: {why}");
        }
    }

    fn is_news(&self, peer: IpAddr, why: &str, now: Instant) -> bool {
        let mut said = self.0.lock();
        if said.len() >= MOST {
            said.retain(|_, since| now.duration_since(*since) < SILENCE);
        }
        let key = (peer, why.to_owned());
        let known = said.get(&key).is_some_and(|since| now.duration_since(*since) < SILENCE);
        if known || said.len() >= MOST {
            return false;
        }
        said.insert(key, now);
        true
    }
}

/// What an operator can do something about, in words; the rest in rustls's.
fn explain(error: &Error) -> String {
    let hint = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "no CA that this node believes (tls-ca-cert-file) has signed its certificate"
        }
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has expired"
        }
        Error::NoCertificatesPresented => "it showed no certificate (tls-auth-clients, tls-cluster)",
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "it does not speak TLS",
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "it does not believe the CA of this node's certificate (tls-cert-file)"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "it says that this node's certificate has expired (tls-cert-file)"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => "it wants to see a certificate",
        error => return error.to_string(),
    };
    hint.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_said_once_a_minute_and_not_for_ever_more_peers() {
        let (failures, now) = (Failures::default(), Instant::now());
        let peer = |n: u32| IpAddr::from(n.to_be_bytes());
        assert!(failures.is_news(peer(1), "x", now) && !failures.is_news(peer(1), "x", now));
        assert!(failures.is_news(peer(1), "y", now) && failures.is_news(peer(2), "x", now));
        let news = (0..5000).filter(|n| failures.is_news(peer(10 + n), "x", now)).count();
        assert_eq!(news, MOST - 3);
        assert!(failures.is_news(peer(1), "x", now + SILENCE));
    }
}
