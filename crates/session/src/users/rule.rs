//! Why ACL SETUSER refuses a rule, in Redis's words.

/// See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// No such command or category.
    Unknown,
    /// No such rule.
    Syntax,
    /// A key pattern behind `~*`.
    KeysBehindAll,
    /// A channel pattern behind `&*`.
    ChannelsBehindAll,
    /// `<password` that it doesn't have.
    NoSuchPassword,
    /// `#hash` that is none.
    BadHash,
    /// `+config|get|word`.
    FirstWordOfSubcommand,
    /// Valkey's `db=1` and `resetdbs`.
    Databases,
}

impl RuleError {
    /// What completes "Error in ACL SETUSER modifier '+x': ".
    pub fn text(self) -> &'static str {
        match self {
            Self::Unknown => "Unknown command or category name in ACL",
            Self::Syntax => "Syntax error",
            Self::KeysBehindAll => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            Self::ChannelsBehindAll => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try 'resetchannels' to start with an empty list of channels"
            }
            Self::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            Self::BadHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            Self::FirstWordOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            Self::Databases => {
                "slotcast cannot keep a user to some databases, and without this rule it would reach all of them"
            }
        }
    }
}
