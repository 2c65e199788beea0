//! TLS for `rediss://`: which CAs the client trusts, and its own certificate.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use slotcast_net::tls::Settings;

/// Trusts the CAs that the settings name, or else the system's.
#[allow(deprecated)] // ring, for the reasons that the server has
pub fn client_config(settings: &Settings) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(authorities(settings)?);
    let Settings { cert_file, key_file, .. } = settings;
    let config = match (cert_file.is_empty(), key_file.is_empty()) {
        (true, true) => builder.with_no_client_auth(),
        (false, false) => {
            let key =
                PrivateKeyDer::from_pem_file(key_file).map_err(|error| format!("{key_file}: {error}"))?;
            let config = builder.with_client_auth_cert(certificates(cert_file)?, key);
            config.map_err(|error| format!("{cert_file} and {key_file}: {error}"))?
        }
        _ => return Err("a client's certificate needs both --tls-cert-file and --tls-key-file".into()),
    };
    Ok(Arc::new(config))
}

fn authorities(Settings { ca_cert_file, ca_cert_dir, .. }: &Settings) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    if !ca_cert_file.is_empty() {
        roots.add_parsable_certificates(certificates(ca_cert_file)?);
    }
    if !ca_cert_dir.is_empty() {
        let found = rustls_native_certs::load_certs_from_paths(None, Some(&PathBuf::from(ca_cert_dir)));
        roots.add_parsable_certificates(found.certs);
    } else if ca_cert_file.is_empty() {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    if roots.is_empty() {
        return Err("no CA's certificate was found: name one with --tls-ca-cert-file".into());
    }
    Ok(roots)
}

fn certificates(file: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(format!("{file}: it holds no certificate in PEM")),
        found => found.map_err(|error| format!("{file}: {error}")),
    }
}
