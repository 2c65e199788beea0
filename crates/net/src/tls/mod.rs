//! TLS for clients and between nodes: this node's certificate, whom it believes, and a socket that speaks it.
//!
//! The cryptography is rustls's, with ring. What is here: reading the files that the directives name, and reading them
//! again when they have changed ([`certificates`]); who may be a node ([`nodes`]); a stream that keeps its buffers where
//! our limits can see them ([`stream`]); and saying what went wrong without filling the log ([`failures`]). Unknown here:
//! ports, sockets, requests.

pub mod certificates;
mod ciphers;
mod failures;
mod nodes;
pub mod stream;
pub mod validity;

/// Which files, and whether clients need certificates too. A field a directive, named alike.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // config's table documents each field
pub struct Settings {
    pub cert_file: String,
    pub key_file: String,
    pub ca_cert_file: String,
    pub ca_cert_dir: String,
    pub auth_clients: ClientAuth,
    pub protocols: String,
    pub ciphers: String,
    pub ciphersuites: String,
    pub prefer_server_ciphers: bool,
}

/// Whether a client has to show a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// One that a CA of ours has signed.
    #[default]
    Yes,
    /// None is asked for.
    No,
    /// It may; if it does, a CA of ours has to have signed it.
    Optional,
}
