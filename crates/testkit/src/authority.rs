//! Certificates for tests of TLS, made on the spot, as files below a directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

/// A CA.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate.
    pub file: String,
}

/// A directory for one test's files.
pub fn directory(test: &str) -> PathBuf {
    std::env::temp_dir().join(format!("slotcast-tls-{test}-{}", std::process::id()))
}

/// The files of a certificate and its key.
#[derive(Clone)]
pub struct Identity {
    /// The path of the certificate, in PEM.
    pub certificate: String,
    /// The path of its key, in PEM.
    pub key: String,
}

impl Authority {
    /// A new one, whose files go to `dir`.
    pub fn new(dir: &Path, name: &str) -> Authority {
        std::fs::create_dir_all(dir).unwrap();
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let file = dir.join(format!("{name}.crt"));
        std::fs::write(&file, params.self_signed(&key).unwrap().pem()).unwrap();
        let file = file.to_string_lossy().into_owned();
        Authority { dir: dir.to_owned(), issuer: Issuer::new(params, key), file }
    }

    /// A certificate for this machine.
    pub fn sign(&self, name: &str) -> Identity {
        self.sign_until(name, 2100)
    }

    /// The same, which ends when that year begins.
    pub fn sign_until(&self, name: &str, year: i32) -> Identity {
        self.sign_expiring(name, date_time_ymd(year, 1, 1).into())
    }

    /// A certificate for this machine that expires at `end`.
    pub fn sign_expiring(&self, name: &str, end: SystemTime) -> Identity {
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::new(names).unwrap());
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = end.into();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let file = |end: &str| self.dir.join(format!("{name}.{end}")).to_string_lossy().into_owned();
        let identity = Identity { certificate: file("crt"), key: file("key") };
        std::fs::write(&identity.certificate, certificate.pem()).unwrap();
        std::fs::write(&identity.key, key.serialize_pem()).unwrap();
        identity
    }

    /// What a client uses who believes this CA, and is `me`.
    #[allow(deprecated)]
    pub fn client(&self, me: Option<&Identity>) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.file).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.unwrap().with_root_certificates(roots);
        Arc::new(match me {
            None => builder.with_no_client_auth(),
            Some(me) => {
                let certificate = CertificateDer::from_pem_file(&me.certificate).unwrap();
                let key = PrivateKeyDer::from_pem_file(&me.key).unwrap();
                builder.with_client_auth_cert(vec![certificate], key).unwrap()
            }
        })
    }
}
