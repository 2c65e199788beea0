//! Whether a name belongs to one node or to all, by a column of the table of directives.

use crate::table::{self, DIRECTIVES, Scope};
use crate::unused;

/// Whether CONFIG SET of this name stays at the node that is asked.
pub fn is_of_one_node(name: &[u8]) -> bool {
    of(name) == Scope::Node
}

/// The directives whose values health compares between nodes.
pub fn agreed() -> Vec<&'static str> {
    names(Scope::Agreed)
}

/// The scope of a name, in either case. An unknown one is for all nodes, so that each gets to refuse it.
fn of(name: &[u8]) -> Scope {
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    match table::find(&name) {
        Some(row) => row.scope,
        // Ignored directives have no row. An immutable one takes only the value that it has, which may differ elsewhere.
        None if unused::is_immutable(&name) || name.starts_with("cluster-announce-") => Scope::Node,
        None => Scope::All,
    }
}

/// The directives of this scope, in the table's order.
fn names(scope: Scope) -> Vec<&'static str> {
    DIRECTIVES.iter().filter(|row| row.scope == scope).map(|row| row.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::SECRETS;

    #[test]
    fn health_shows_no_secret() {
        for name in names(Scope::Agreed) {
            assert!(!SECRETS.contains(&name), "{name}");
        }
    }

    #[test]
    fn every_name_has_a_scope() {
        for (name, scope) in [
            (&b"Availability-Zone"[..], Scope::Node),
            (b"maxmemory", Scope::All),
            (b"TIMEOUT", Scope::Agreed),
            (b"CLUSTER-announce-human-nodename", Scope::Node),
            (b"cluster-config-file", Scope::Node),
            (b"hash-max-listpack-entries", Scope::All),
            (b"\xff", Scope::All),
        ] {
            assert_eq!(of(name), scope, "{}", name.escape_ascii());
        }
    }
}
