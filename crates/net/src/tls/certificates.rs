//! This node's certificate and key, and the CAs it believes: read from their files, and read again when those change.
//!
//! A connection takes the configuration that is there when it begins and keeps it. Files that can't be used change
//! nothing: the certificate in use stays, and the log says what is wrong. Certificate and key are two files that nobody
//! can replace in one step, so one look may find a pair that doesn't fit; the next one finds it whole.

use std::fs::{File, read_dir};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use slotcast_base::timed_io::TimedIo;

use crate::tls::failures::Failures;
use crate::tls::nodes::AnyNode;
use crate::tls::validity::Validity;
use crate::tls::{ClientAuth, Settings, ciphers};

/// A longer file is no certificate.
const LONGEST_FILE: u64 = 4 << 20;
/// Files of `tls-ca-cert-dir` that are read; a directory with more is refused.
const MOST_FILES: usize = 1000;

/// See the module's documentation.
pub struct Certificates {
    /// Whether nodes use it among themselves too (`tls-cluster`).
    between_nodes: bool,
    configs: ArcSwap<Configs>,
    source: Mutex<Source>,
    /// What connections have failed of.
    pub failures: Arc<Failures>,
}

/// What new connections are made with.
pub struct Configs {
    /// For clients.
    pub clients: Arc<ServerConfig>,
    /// For the other nodes.
    pub nodes: Option<NodeConfigs>,
    validity: Option<Validity>,
}

/// Both ends of a connection between nodes.
pub struct NodeConfigs {
    /// The end that is connected to.
    pub accept: Arc<ServerConfig>,
    /// The end that connects.
    pub connect: Arc<ClientConfig>,
}

/// Where the above come from.
struct Source {
    settings: Settings,
    files: Files,
    /// What was wrong with the files at the last look, so that it is said once.
    wrong: Option<String>,
}

/// What the files held.
#[derive(PartialEq, Eq)]
struct Files {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Vec<Vec<u8>>,
}

impl Certificates {
    /// Reads the files. An error is for the operator.
    pub fn load(settings: &Settings, between_nodes: bool) -> Result<Certificates, String> {
        let files = Files::read(settings)?;
        let configs = ArcSwap::from_pointee(configs(settings, &files, between_nodes)?);
        let source = Mutex::new(Source { settings: settings.clone(), files, wrong: None });
        Ok(Certificates { between_nodes, configs, source, failures: Arc::default() })
    }

    /// What a connection that begins now is made with.
    pub fn now(&self) -> Arc<Configs> {
        self.configs.load_full()
    }

    /// The dates of the certificate in use, if they can be read.
    pub fn validity(&self) -> Option<Validity> {
        self.configs.load().validity
    }

    /// Takes other files, or others' word; or changes nothing and says why.
    pub fn change(&self, settings: &Settings) -> Result<(), String> {
        /// Short, because CONFIG SET holds the configuration's lock meanwhile.
        static READS: TimedIo = TimedIo::new(Duration::from_secs(1));
        let wanted = settings.clone();
        let files = READS.run(move || Ok(Files::read(&wanted))).map_err(|error| error.to_string())??;
        let mut source = self.source.lock();
        self.configs.store(Arc::new(configs(settings, &files, self.between_nodes)?));
        *source = Source { settings: settings.clone(), files, wrong: None };
        Ok(())
    }

    /// Looks whether the files have changed, and uses what is in them now if it can be used.
    pub fn look(&self) {
        let in_use = self.now();
        let settings = self.source.lock().settings.clone();
        let read = Files::read(&settings);
        let mut source = self.source.lock();
        // CONFIG SET has brought newer files during the read.
        if !Arc::ptr_eq(&in_use, &self.now()) {
            return;
        }
        let used = read.and_then(|files| {
            if files == source.files {
                return Ok(None);
            }
            Ok(Some((configs(&source.settings, &files, self.between_nodes)?, files)))
        });
        match used {
            Ok(None) => source.wrong = None,
            Ok(Some((configs, files))) => {
                self.configs.store(Arc::new(configs));
                (source.files, source.wrong) = (files, None);
                tracing::info!("TLS: the files have changed; new connections use what is in them now");
            }
            Err(wrong) if source.wrong.as_ref() != Some(&wrong) => {
                tracing::warn!("TLS: the certificate in use stays, as the new files can't be used: {wrong}");
                source.wrong = Some(wrong);
            }
            Err(_) => {}
        }
    }
}

impl Files {
    fn read(settings: &Settings) -> Result<Files, String> {
        let named = |directive: &str, file: &str| match file {
            "" => Err(format!("{directive} is not set: TLS needs it")),
            file => read(Path::new(file)).map_err(|why| format!("{directive} {file}: {why}")),
        };
        let certificate = named("tls-cert-file", &settings.cert_file)?;
        let key = named("tls-key-file", &settings.key_file)?;
        let mut authorities = Vec::new();
        if !settings.ca_cert_file.is_empty() {
            authorities.push(named("tls-ca-cert-file", &settings.ca_cert_file)?);
        }
        if !settings.ca_cert_dir.is_empty() {
            let wrong = |why: String| format!("tls-ca-cert-dir {}: {why}", settings.ca_cert_dir);
            authorities.extend(read_all(Path::new(&settings.ca_cert_dir)).map_err(wrong)?);
        }
        Ok(Files { certificate, key, authorities })
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    // A pipe would be waited for.
    if !path.metadata().map_err(|error| error.to_string())?.is_file() {
        return Err("it is no file".to_owned());
    }
    let file = File::open(path).map_err(|error| error.to_string())?;
    let mut content = Vec::new();
    file.take(LONGEST_FILE + 1).read_to_end(&mut content).map_err(|error| error.to_string())?;
    if content.len() as u64 > LONGEST_FILE {
        return Err("it is too long for a certificate".to_owned());
    }
    Ok(content)
}

/// All files of a directory, by name.
fn read_all(directory: &Path) -> Result<Vec<Vec<u8>>, String> {
    let entries = read_dir(directory).map_err(|error| error.to_string())?;
    let mut paths: Vec<PathBuf> =
        entries.filter_map(|entry| Some(entry.ok()?.path())).filter(|path| path.is_file()).collect();
    if paths.len() > MOST_FILES {
        return Err(format!("more than {MOST_FILES} files are there"));
    }
    paths.sort();
    paths.iter().map(|path| read(path)).collect()
}

fn configs(settings: &Settings, files: &Files, between_nodes: bool) -> Result<Configs, String> {
    let provider = provider(settings)?;
    let chain: Vec<CertificateDer<'static>> = certificates(&files.certificate)
        .filter(|chain| !chain.is_empty())
        .ok_or_else(|| format!("tls-cert-file {}: it holds no certificate in PEM", settings.cert_file))?;
    let trusted: Vec<_> = files.authorities.iter().filter_map(|file| certificates(file)).flatten().collect();
    let validity = Validity::of_chain(&chain, &trusted);
    let key = || {
        PrivateKeyDer::from_pem_slice(&files.key).map_err(|_| {
            format!("tls-key-file {}: it holds no private key in PEM without a passphrase", settings.key_file)
        })
    };
    let unfit = |error: rustls::Error| {
        format!("tls-cert-file {} and tls-key-file {}: {error}", settings.cert_file, settings.key_file)
    };
    let accepting = |verifier: Option<Arc<dyn ClientCertVerifier>>| -> Result<Arc<ServerConfig>, String> {
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(unfit)?;
        let builder = match verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_single_cert(chain.clone(), key()?).map_err(unfit)?;
        config.ignore_client_order = settings.prefer_server_ciphers;
        Ok(Arc::new(config))
    };
    if settings.auth_clients == ClientAuth::No && !between_nodes {
        return Ok(Configs { clients: accepting(None)?, nodes: None, validity });
    }
    let authorities = Arc::new(authorities(files)?);
    let clients = match settings.auth_clients {
        ClientAuth::No => None,
        wanted => Some(verifier(&authorities, &provider, wanted == ClientAuth::Optional)?),
    };
    let clients = accepting(clients)?;
    if !between_nodes {
        return Ok(Configs { clients, nodes: None, validity });
    }
    let (client, server) =
        (verifier(&authorities, &provider, false)?, AnyNode { authorities, provider: provider.clone() });
    recognise(&chain, &*client, &server).map_err(|error| {
        format!("tls-cert-file {}: other nodes would refuse it: {error}", settings.cert_file)
    })?;
    let connect = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(unfit)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(server))
        .with_client_auth_cert(chain.clone(), key()?)
        .map_err(unfit)?;
    let nodes = NodeConfigs { accept: accepting(Some(client))?, connect: Arc::new(connect) };
    Ok(Configs { clients, nodes: Some(nodes), validity })
}

/// ring: it builds everywhere without further tools. Key exchange that quantum computers can't break is what it lacks; a
/// cache's secrets are short-lived.
#[allow(deprecated)]
fn provider(settings: &Settings) -> Result<Arc<CryptoProvider>, String> {
    let cipher_suites = ciphers::allowed(&settings.protocols, &settings.ciphers, &settings.ciphersuites)?;
    Ok(Arc::new(CryptoProvider { cipher_suites, ..ring::default_provider() }))
}

fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()
}

fn authorities(files: &Files) -> Result<RootCertStore, String> {
    let mut authorities = RootCertStore::empty();
    for file in &files.authorities {
        authorities.add_parsable_certificates(certificates(file).unwrap_or_default());
    }
    if authorities.is_empty() {
        return Err(
            "tls-ca-cert-file or tls-ca-cert-dir must name a CA's certificate, as tls-cluster is yes or \
                    tls-auth-clients isn't no"
                .to_owned(),
        );
    }
    Ok(authorities)
}

fn verifier(
    authorities: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
    optional: bool,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let builder = WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone());
    let builder = if optional { builder.allow_unauthenticated() } else { builder };
    builder.build().map_err(|error| format!("tls-ca-cert-file: {error}"))
}

/// Whether the other nodes, which believe the same CAs, take this node for one of them at both ends of a connection.
fn recognise(
    chain: &[CertificateDer<'static>],
    client: &dyn ClientCertVerifier,
    server: &AnyNode,
) -> Result<(), rustls::Error> {
    let Some((certificate, intermediates)) = chain.split_first() else { return Ok(()) };
    let (now, anybody) = (UnixTime::now(), ServerName::from(std::net::Ipv4Addr::LOCALHOST));
    server.verify_server_cert(certificate, intermediates, &anybody, &[], now)?;
    client.verify_client_cert(certificate, intermediates, now).map(drop)
}

#[cfg(test)]
mod tests {
    use slotcast_testkit::authority::{Authority, Identity, directory};

    use super::*;

    fn settings(me: &Identity, ca: &Authority) -> Settings {
        let (cert_file, key_file) = (me.certificate.clone(), me.key.clone());
        Settings { cert_file, key_file, ca_cert_file: ca.file.clone(), ..Settings::default() }
    }

    #[test]
    fn what_cannot_be_used_is_refused_with_the_directive_that_names_it() {
        let dir = directory("refused");
        let (ca, other) = (Authority::new(&dir, "ca"), Authority::new(&dir, "other"));
        let (me, old) = (ca.sign("me"), ca.sign_until("old", 2001));
        let refused = |settings: &Settings, between_nodes| {
            Certificates::load(settings, between_nodes).err().expect("should be refused")
        };
        let good = settings(&me, &ca);
        assert!(Certificates::load(&good, true).is_ok());
        let nothing = Settings::default();
        assert!(refused(&nothing, false).starts_with("tls-cert-file is not set"));
        let absent = Settings { key_file: "/nowhere".into(), ..good.clone() };
        assert!(refused(&absent, false).starts_with("tls-key-file /nowhere: No such file"));
        let endless = Settings { cert_file: "/dev/zero".into(), ..good.clone() };
        assert!(refused(&endless, false).ends_with("it is no file"));
        let swapped = Settings { cert_file: me.key.clone(), ..good.clone() };
        assert!(refused(&swapped, false).contains("no certificate in PEM"));
        let mismatched = Settings { key_file: old.key.clone(), ..good.clone() };
        assert!(refused(&mismatched, false).contains("tls-key-file"), "{}", refused(&mismatched, false));
        let alone = Settings { ca_cert_file: String::new(), ..good.clone() };
        assert!(refused(&alone, false).contains("tls-ca-cert-file or tls-ca-cert-dir"));
        assert!(Certificates::load(&Settings { auth_clients: ClientAuth::No, ..alone }, false).is_ok());
        assert!(Certificates::load(&settings(&old, &ca), false).is_ok(), "clients may not mind");
        assert!(refused(&settings(&old, &ca), true).contains("expired"));
        assert!(refused(&settings(&me, &other), true).contains("other nodes would refuse it"));
    }

    #[test]
    fn new_files_are_used_and_broken_ones_change_nothing() {
        let ca = Authority::new(&directory("renewed"), "ca");
        let me = ca.sign("me");
        let certificates = Certificates::load(&settings(&me, &ca), true).unwrap();
        let first = certificates.now();
        certificates.look();
        assert!(Arc::ptr_eq(&first, &certificates.now()), "nothing has changed");
        let new = ca.sign("new");
        std::fs::copy(&new.certificate, &me.certificate).unwrap();
        certificates.look();
        assert!(Arc::ptr_eq(&first, &certificates.now()), "the key doesn't fit yet");
        std::fs::copy(&new.key, &me.key).unwrap();
        certificates.look();
        let second = certificates.now();
        assert!(!Arc::ptr_eq(&first, &second));
        std::fs::remove_file(&me.key).unwrap();
        certificates.look();
        assert!(certificates.change(&settings(&me, &ca)).is_err());
        assert!(Arc::ptr_eq(&second, &certificates.now()));
        certificates.change(&settings(&new, &ca)).unwrap();
        assert!(!Arc::ptr_eq(&second, &certificates.now()));
    }
}
