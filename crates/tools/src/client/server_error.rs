//! Why a server has not done something: a kind to decide by, and a text for people.
//!
//! This is the only file of the tools that reads the text of an error. It goes first by how the text begins, because the rest may quote
//! keys and arguments, which can be any bytes.

use std::{fmt, io};

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::reply::printable;

/// The errors that some tool treats in a way of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A failover, a slot move, a start or a long script is in the way. The request has not run.
    Unavailable,
    /// A failover has interrupted the request, which may have run.
    Uncertain,
    /// The server is a replica.
    Replica,
    /// The server sends no copy, because it has lost its master or is handing over to one.
    NoMasterLink,
    /// The connection has not logged in.
    LoginNeeded,
    /// The user or the password is wrong.
    LoginWrong,
    /// A password was given to a server that has none.
    LoginNeedless,
    /// The user lacks a right.
    NoPermission,
    /// The server has no command of this name.
    UnknownCommand,
    /// The command has no subcommand of this name.
    UnknownSubcommand,
    /// A proxy or a managed service withholds the command.
    Disabled,
    /// The server is not part of a cluster, or not at this port.
    NoCluster,
    /// The server is at `maxmemory`.
    OutOfMemory,
    /// A slotcast's disk is nearly full.
    OutOfDisk,
    /// The key holds another type.
    WrongType,
    /// The key is absent.
    NoSuchKey,
    /// The key, consumer group, function or library is there already.
    Exists,
    /// An argument is no integer.
    NotAnInteger,
    /// Redis cannot read a payload of `RESTORE`, and does not say why.
    BadPayload,
    /// The server lacks the commands for JSON documents or Bloom filters.
    NoModule,
    /// Redis takes `SYNC` only when it has sent all earlier replies.
    PendingOutput,
    /// The server asks in words for another attempt, as slotcast does when it cannot begin a backup just now.
    TryLater,
    /// The shard has no open import with this id.
    NoImport,
    /// A request of the import has failed.
    ImportBroken,
    /// The server has not answered in time.
    TimedOut,
    /// The server has closed the connection.
    Closed,
    /// One side has not accepted the other's certificate, or misses one.
    Certificate,
    /// Anything else, including the tools' own reasons.
    Other,
}

/// How the errors of Redis, Valkey and slotcast begin, in either case and up to the end of a word. The first match counts.
const BEGINNINGS: &[(&str, ErrorKind)] = &[
    ("MOVED", ErrorKind::Unavailable),
    ("ASK", ErrorKind::Unavailable),
    ("TRYAGAIN", ErrorKind::Unavailable),
    ("CLUSTERDOWN", ErrorKind::Unavailable),
    ("LOADING", ErrorKind::Unavailable),
    ("MASTERDOWN", ErrorKind::Unavailable),
    ("NOMASTERLINK", ErrorKind::NoMasterLink),
    ("BUSY", ErrorKind::Unavailable),
    ("UNCERTAIN", ErrorKind::Uncertain),
    ("READONLY You", ErrorKind::Replica),
    ("NOAUTH", ErrorKind::LoginNeeded),
    ("WRONGPASS", ErrorKind::LoginWrong),
    ("ERR AUTH <password> called without any password", ErrorKind::LoginNeedless),
    ("NOPERM", ErrorKind::NoPermission),
    ("ERR unknown command 'JSON", ErrorKind::NoModule),
    ("ERR unknown command 'BF", ErrorKind::NoModule),
    ("ERR unknown command", ErrorKind::UnknownCommand),
    ("ERR unknown subcommand", ErrorKind::UnknownSubcommand),
    ("ERR This instance has cluster support disabled", ErrorKind::NoCluster),
    ("OOM command not allowed when the disk", ErrorKind::OutOfDisk),
    ("OOM", ErrorKind::OutOfMemory),
    ("WRONGTYPE", ErrorKind::WrongType),
    ("ERR no such key", ErrorKind::NoSuchKey),
    ("BUSYKEY", ErrorKind::Exists),
    ("BUSYGROUP", ErrorKind::Exists),
    ("ERR value is not an integer", ErrorKind::NotAnInteger),
    ("ERR SYNC and PSYNC are invalid with pending output", ErrorKind::PendingOutput),
    ("NOIMPORT", ErrorKind::NoImport),
    ("IMPORTBROKEN", ErrorKind::ImportBroken),
];

/// Proxies and managed services agree on no code for a command that they withhold, so these count anywhere in an unknown error.
const WITHHELD: [&str; 5] = ["not allowed", "unsupported", "not supported", "disabled", "unknown command"];

/// What precedes the error of a transaction that is refused as a whole.
const ABORTED: &str = "EXECABORT Transaction discarded because of: ";

impl ErrorKind {
    fn of_text(text: &str) -> Self {
        let text = text.strip_prefix(ABORTED).unwrap_or(text);
        if let Some((_, kind)) = BEGINNINGS.iter().find(|(words, _)| begins_with(text, words)) {
            return *kind;
        }
        let lowercase = text.to_ascii_lowercase();
        match Vec::from_iter(lowercase.split(' '))[..] {
            // slotcast gives a reason behind these words.
            ["err", "bad", "data", "format"] => Self::BadPayload,
            ["err", "library" | "function", _, "already", "exists"] => Self::Exists,
            _ if lowercase.contains("try again") => Self::TryLater,
            _ if WITHHELD.iter().any(|words| lowercase.contains(words)) => Self::Disabled,
            _ => Self::Other,
        }
    }

    fn of_socket(error: &io::Error) -> Self {
        use rustls::AlertDescription as Alert;
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::TimedOut,
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => Self::Closed,
            _ => match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(
                    rustls::Error::InvalidCertificate(_)
                    | rustls::Error::NoCertificatesPresented
                    | rustls::Error::AlertReceived(
                        Alert::BadCertificate
                        | Alert::CertificateExpired
                        | Alert::CertificateRequired
                        | Alert::CertificateRevoked
                        | Alert::CertificateUnknown
                        | Alert::UnknownCA
                        | Alert::UnsupportedCertificate,
                    ),
                ) => Self::Certificate,
                _ => Self::Other,
            },
        }
    }

    /// Whether the server has answered that the request may be sent again.
    pub fn is_passing(self) -> bool {
        matches!(self, Self::Unavailable | Self::Uncertain | Self::NoMasterLink)
    }

    /// Whether the server lacks room, in memory or on disk.
    pub fn is_full(self) -> bool {
        matches!(self, Self::OutOfMemory | Self::OutOfDisk)
    }

    /// Whether the login is missing or wrong.
    pub fn is_login(self) -> bool {
        matches!(self, Self::LoginNeeded | Self::LoginWrong)
    }

    /// Whether the user may not use the command, or the server does not offer it.
    pub fn is_forbidden(self) -> bool {
        matches!(self, Self::NoPermission | Self::UnknownCommand | Self::UnknownSubcommand | Self::Disabled)
    }
}

fn begins_with(text: &str, words: &str) -> bool {
    text.split_at_checked(words.len()).is_some_and(|(start, rest)| {
        start.eq_ignore_ascii_case(words) && !rest.starts_with(|next: char| next.is_ascii_alphanumeric())
    })
}

/// An error reply, a failed connection, or a reply that the tool cannot use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    /// Stays the same when context is added to the text.
    pub kind: ErrorKind,
    text: String,
}

impl ServerError {
    /// Classifies the line of an error reply, without its `-`.
    pub fn parse(line: impl AsRef<[u8]>) -> Self {
        let text = printable(line.as_ref());
        Self { kind: ErrorKind::of_text(&text), text }
    }

    /// The error that a reply is, if it is one.
    pub fn of(reply: &OwnedFrame) -> Option<Self> {
        match reply {
            OwnedFrame::Error(line) => Some(Self::parse(line)),
            _ => None,
        }
    }

    /// Puts the server, key or command that the error concerns before its text.
    pub fn about(self, subject: impl fmt::Display) -> Self {
        self.reworded(format!("{subject}: {self}"))
    }

    /// An error of the same kind with another text.
    pub fn reworded(&self, text: impl Into<String>) -> Self {
        Self { kind: self.kind, text: text.into() }
    }

    /// Adds the likely cause to the error with which a server has refused a document or a filter, whole or in parts.
    pub fn with_missing_module(self) -> Self {
        if !matches!(self.kind, ErrorKind::BadPayload | ErrorKind::NoModule) {
            return self;
        }
        let without_arguments = self.text.split(", with args beginning").next().unwrap_or_default();
        self.reworded(format!(
            "{without_arguments}. The target may lack the key's type: a JSON document needs a JSON module there, and a \
             Bloom filter Redis's Bloom module"
        ))
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl From<io::Error> for ServerError {
    fn from(error: io::Error) -> Self {
        let text = match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it does not answer in time".into(),
            io::ErrorKind::UnexpectedEof => "it has closed the connection".into(),
            _ => error.to_string(),
        };
        Self { kind: ErrorKind::of_socket(&error), text }
    }
}

/// The tool's own words, which are not classified.
impl From<String> for ServerError {
    fn from(text: String) -> Self {
        Self { kind: ErrorKind::Other, text }
    }
}

impl From<&str> for ServerError {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<ServerError> for String {
    fn from(error: ServerError) -> Self {
        error.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_error_quotes_does_not_change_its_kind() {
        let cases: [(&[u8], ErrorKind); 11] = [
            (b"BUSY Redis is busy running a script.", ErrorKind::Unavailable),
            (b"BUSYKEY Target key name already exists.", ErrorKind::Exists),
            (b"ERR Library limits already exists", ErrorKind::Exists),
            (b"ERR Error compiling function: near 'it already exists'", ErrorKind::Other),
            (b"ERR unknown command 'x', with args beginning with: 'READONLY You'", ErrorKind::UnknownCommand),
            (b"ERR unknown command 'BF.LOADCHUNK', with args beginning with: '\xe8'", ErrorKind::NoModule),
            (b"NOPERM User u has no permissions to access the 'no such key' key", ErrorKind::NoPermission),
            (b"OOM command not allowed when used memory > 'maxmemory'.", ErrorKind::OutOfMemory),
            (b"EXECABORT Transaction discarded because of: READONLY You can't write", ErrorKind::Replica),
            (b"ERR command 'INFO' is not allowed", ErrorKind::Disabled),
            (b"\xff\xfe\x1b[2J", ErrorKind::Other),
        ];
        for (line, kind) in cases {
            let error = ServerError::parse(line).about("the key OOM");
            assert_eq!(error.kind, kind, "{error}");
            assert!(!error.to_string().contains(char::is_control));
        }
    }
}
