//! Where a server is and how to log in: `HOST:PORT`, or `redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`.
//!
//! No error quotes the URL, which may hold a password.

use std::fmt;
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;

use hyper::http::uri::Authority;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use slotcast_net::tls::Settings;

use crate::client::tls::client_config;

const DEFAULT_PORT: u16 = 6379;
const FORM: &str = "expected HOST:PORT or redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]";

/// A host's name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Without brackets.
    pub host: Arc<str>,
    /// The TCP port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// What counts where the URL says nothing.
#[derive(Clone, Default)]
pub struct Credentials {
    /// `None`: the user `default`.
    pub user: Option<Vec<u8>>,
    /// `None`: that of `REDISCLI_AUTH`, if any.
    pub password: Option<Vec<u8>>,
    /// The CAs to trust and the client's certificate, for `rediss://`.
    pub tls: Settings,
}

/// A server, with all that is needed to talk to it and to the other nodes of its cluster.
#[derive(Clone)]
pub struct Target {
    /// Where it listens.
    pub address: Address,
    /// `None`: the user `default`.
    pub user: Option<Vec<u8>>,
    /// `None`: no password is known.
    pub password: Option<Vec<u8>>,
    /// The database that the URL names, or 0.
    pub database: u64,
    /// `None`: plain TCP.
    pub tls: Option<Arc<ClientConfig>>,
}

impl Target {
    /// Reads a URL. Its password wins over that of `credentials`, and that over `REDISCLI_AUTH`.
    pub fn new(url: &str, mut credentials: Credentials) -> Result<Self, String> {
        let inherited = std::env::var_os("REDISCLI_AUTH").filter(|password| !password.is_empty());
        credentials.password = credentials.password.or(inherited.map(OsStringExt::into_vec));
        Self::parse(url, credentials)
    }

    /// The same without `REDISCLI_AUTH`, for a second server, which must not get the password of the first.
    pub fn parse(
        url: &str,
        Credentials { mut user, mut password, tls }: Credentials,
    ) -> Result<Self, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("redis", url));
        let is_secure = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(format!("the URL's scheme is not known: {FORM}")),
        };
        // At the last `@`, so that a password may hold any character but `%` as it is.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect::<Vec<u8>>());
        match login.split_once(':') {
            Some((name, secret)) => (user, password) = (decoded(name).or(user), decoded(secret).or(password)),
            None if password.is_some() => user = decoded(login).or(user),
            // As redis-cli reads it.
            None => password = decoded(login),
        }
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let address = address(authority).ok_or(format!("the URL's host or port is not valid: {FORM}"))?;
        let database = if database.is_empty() { Ok(0) } else { database.parse() };
        let database = database.map_err(|_| format!("the URL's database is not a number: {FORM}"))?;
        let tls = is_secure.then(|| client_config(&tls)).transpose()?;
        Ok(Self { address, user, password, database, tls })
    }
}

fn address(text: &str) -> Option<Address> {
    let authority: Authority = text.parse().ok()?;
    let port = if authority.host() == text { DEFAULT_PORT } else { authority.port_u16()? };
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    (!host.is_empty()).then(|| Address { host: host.into(), port })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(url: &str, password: Option<&str>) -> String {
        let credentials = Credentials { password: password.map(Vec::from), ..Credentials::default() };
        let shown = |word: Option<Vec<u8>>| word.map_or("-".into(), |word| String::from_utf8(word).unwrap());
        match Target::parse(url, credentials) {
            Ok(to) => format!("{} {} {} {}", to.address, shown(to.user), shown(to.password), to.database),
            Err(why) => why,
        }
    }

    #[test]
    fn urls_are_read() {
        assert_eq!(read("cache:7001", None), "cache:7001 - - 0");
        assert_eq!(read("REDIS://cache/", Some("outer")), "cache:6379 - outer 0");
        assert_eq!(read("redis://:a%40b%25@[::1]:1/3", Some("outer")), "[::1]:1 - a@b% 3");
        assert_eq!(read("redis://shop:a/b:c@d#@cache", None), "cache:6379 shop a/b:c@d# 0");
        assert_eq!(read("redis://shop@cache", Some("outer")), "cache:6379 shop outer 0");
        assert_eq!(read("redis://secret@cache", None), "cache:6379 - secret 0");
        assert_eq!(read("redis://shop:@cache", None), "cache:6379 shop - 0");
    }

    #[test]
    fn a_refusal_keeps_the_password_to_itself() {
        for url in
            ["http://:secret@a", "redis://:secret@a:70000", "redis://:secret@a/x", "redis://:secret", ""]
        {
            let why = read(url, None);
            assert!(why.contains("expected HOST:PORT") && !why.contains("secret"), "{url}: {why}");
        }
    }
}
