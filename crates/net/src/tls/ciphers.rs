//! Which versions and ciphers of TLS may be used: `tls-protocols`, `tls-ciphers` and `tls-ciphersuites`, in OpenSSL's words.
//!
//! They choose among what rustls has. What it lacks is weaker, so a name for that adds nothing. A version without ciphers is not
//! offered.

use rustls::SupportedCipherSuite;
use rustls::crypto::ring::cipher_suite as suite;

/// A cipher, with its name and the further words of OpenSSL's that include it.
type Named = (SupportedCipherSuite, &'static str);

/// The words that include every cipher of TLS 1.2 here.
const OF_ALL: &str = "ALL DEFAULT HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH PROFILE=SYSTEM";

#[rustfmt::skip] // a row reads as a row
fn of_tls12() -> [Named; 6] {
    [
        (suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384 ECDSA aECDSA AES AESGCM AES256 FIPS"),
        (suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256 ECDSA aECDSA AES AESGCM AES128 FIPS"),
        (suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305 ECDSA aECDSA CHACHA20"),
        (suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384 aRSA AES AESGCM AES256 FIPS"),
        (suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256 aRSA AES AESGCM AES128 FIPS"),
        (suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305 aRSA CHACHA20"),
    ]
}

fn of_tls13() -> [Named; 3] {
    [
        (suite::TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384"),
        (suite::TLS13_AES_128_GCM_SHA256, "TLS_AES_128_GCM_SHA256"),
        (suite::TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256"),
    ]
}

/// The ciphers that the three directives leave, the preferred first. An error is for the operator.
pub fn allowed(protocols: &str, ciphers: &str, suites: &str) -> Result<Vec<SupportedCipherSuite>, String> {
    let protocols = protocols.to_ascii_lowercase();
    let versions: Vec<&str> = protocols.split_whitespace().collect();
    if versions.iter().any(|version| !["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"].contains(version)) {
        return Err("tls-protocols: the versions are called TLSv1.2 and TLSv1.3".to_owned());
    }
    let mut allowed = Vec::new();
    for (version, directive, chosen) in [
        ("tlsv1.3", "tls-ciphersuites", chosen(suites, &of_tls13(), "")),
        ("tlsv1.2", "tls-ciphers", chosen(ciphers, &of_tls12(), OF_ALL)),
    ] {
        if !versions.is_empty() && !versions.contains(&version) {
            continue;
        }
        if chosen.is_empty() {
            return Err(format!(
                "{directive} leaves no cipher that slotcast has: those use ECDHE, and AES-GCM or ChaCha20"
            ));
        }
        allowed.extend(chosen);
    }
    match allowed.is_empty() {
        true => Err("tls-protocols: slotcast speaks TLSv1.2 and TLSv1.3 only".to_owned()),
        false => Ok(allowed),
    }
}

/// Follows a list: `a+b` adds those that are both, `-a` takes away, `!a` for good, `+a` moves to the end.
fn chosen(list: &str, all: &[Named], of_all: &str) -> Vec<SupportedCipherSuite> {
    if list.is_empty() {
        return all.iter().map(|(cipher, _)| *cipher).collect();
    }
    let (mut chosen, mut banned) = (Vec::new(), Vec::new());
    for item in list.split([':', ',', ' ']).filter(|item| !item.is_empty()) {
        // `@STRENGTH` and `@SECLEVEL` may stand right behind an item.
        let words = item.trim_start_matches(['!', '-', '+']).split('@').next().unwrap_or_default();
        let is_meant = |(_, own): &&Named| {
            let known = own.split(' ').chain(of_all.split_whitespace());
            words.split('+').all(|word| known.clone().any(|known| known == word))
        };
        for (cipher, _) in all.iter().filter(is_meant) {
            let was_chosen = chosen.contains(cipher);
            if item.starts_with(['!', '-', '+']) {
                chosen.retain(|other| other != cipher);
            }
            match item.as_bytes()[0] {
                b'!' => banned.push(*cipher),
                b'-' => {}
                b'+' => chosen.extend(was_chosen.then_some(*cipher)),
                _ => chosen.extend((!was_chosen && !banned.contains(cipher)).then_some(*cipher)),
            }
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_settings_the_ciphers_are_the_library_s() {
        let usual = rustls::crypto::ring::DEFAULT_CIPHER_SUITES.to_vec();
        assert_eq!(allowed("", "", ""), Ok(usual.clone()));
        assert_eq!(allowed("TLSv1.1 TLSv1.2 tlsv1.3", "HIGH:!aNULL:!MD5:@STRENGTH", ""), Ok(usual));
    }

    #[test]
    fn lists_choose_and_order() {
        let chosen = allowed("TLSv1.2", "!AES128:EECDH+aRSA:+AES:DES-CBC3-SHA", "");
        let expected = [
            suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
            suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        ];
        assert_eq!(chosen, Ok(expected.to_vec()));
        assert_eq!(
            allowed("TLSv1.3", "RC4", "TLS_AES_128_GCM_SHA256"),
            Ok(vec![suite::TLS13_AES_128_GCM_SHA256])
        );
    }

    #[test]
    fn what_leaves_nothing_is_refused() {
        assert!(allowed("TLSv1.1", "", "").unwrap_err().contains("only"));
        assert!(allowed("SSLv3 TLSv1.3", "", "").unwrap_err().contains("are called"));
        assert!(allowed("", "DEFAULT:-ECDHE", "").unwrap_err().starts_with("tls-ciphers leaves"));
    }
}
