//! Which changes a reader of the invalidation logs wants to hear of.

use crate::segment::{Record, Touched};

/// A reader's filter. Readers with equal ones are [woken together](crate::crowd).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Interest {
    /// Changes of this database; none: of all.
    pub database: Option<u32>,
    /// Keys that begin with one of these; none: all.
    pub prefixes: Vec<Box<[u8]>>,
}

impl Interest {
    /// Every change.
    pub const ALL: Interest = Interest { database: None, prefixes: Vec::new() };

    /// Whether a change may concern the reader.
    #[inline]
    pub fn wants(&self, record: Record<'_>) -> bool {
        if self.database.zip(record.detail).is_some_and(|(database, detail)| database != detail.database) {
            return false;
        }
        let Touched::Key(_, key) = record.touched else { return true };
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::{Detail, Why};

    #[test]
    fn a_change_of_an_unknown_database_concerns_all() {
        let interest = Interest { database: Some(2), prefixes: vec![b"shop:"[..].into()] };
        let wants = |touched, database: Option<u32>| {
            let detail = database.map(|database| Detail { database, why: Why::Written });
            interest.wants(Record { touched, detail })
        };
        for touched in [Touched::Key(1, b"shop:1"), Touched::Slot(1), Touched::All] {
            assert_eq!(
                [Some(2), None, Some(0)].map(|database| wants(touched, database)),
                [true, true, false]
            );
        }
        assert!(!wants(Touched::Key(1, b"blog:1"), Some(2)) && !wants(Touched::Key(1, b"blog:1"), None));
    }
}
