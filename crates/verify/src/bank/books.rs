//! What the clients of a bank have sent and seen, and whether one order of whole transfers explains it.

use std::ops::Range;

use crate::bank::{ACCOUNTS, BRANCHES, branch_of};

/// Violations that are kept; later ones mostly follow from the first.
const MAX_VIOLATIONS: usize = 8;
/// One moves by RENAME, the other by SMOVE. Both begin in branch 0.
pub const TOKENS: usize = 2;

/// What a client knows of its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Acknowledged,
    Refused,
    Unknown,
}

/// What must have been acknowledged at least once, or the checks prove little.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    /// One between the first and the last branch, which are in different shards if there are several.
    Transfer,
    Audit,
    TokenMove,
}

/// Accounts, and what each gains. That adds up to 0.
pub type Postings = Vec<(usize, i64)>;

/// What an audit has found.
#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub balances: [i64; ACCOUNTS],
    /// Bytes of each journal.
    pub lengths: [usize; ACCOUNTS],
    /// How often each token is in each branch.
    pub tokens: [[i64; BRANCHES]; TOKENS],
}

/// A request has found a journal with this length.
struct Sighting {
    account: usize,
    length: usize,
    during: Range<u64>,
}

/// A transfer in a journal.
#[derive(Clone, Copy)]
struct Entry {
    number: usize,
    /// The journal's length with it.
    end: usize,
}

#[derive(Default)]
pub struct Books {
    pub violations: Vec<String>,
    pub has_losses: bool,
    /// By number.
    transfers: Vec<(Postings, Fate)>,
    sightings: Vec<Sighting>,
    /// The least and the most that each token's moves have added to each branch.
    moved: [[(i64, i64); BRANCHES]; TOKENS],
    has_crossed: bool,
    token_moves: usize,
    audits: usize,
}

/// What a transfer appends to its journals.
pub fn entry(number: usize) -> String {
    format!("{number:x},")
}

impl Books {
    pub fn violation(&mut self, what: String) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(what);
        }
    }

    fn inconsistency(&mut self, what: String) {
        if !self.has_losses {
            self.violation(what);
        }
    }

    /// Notes a transfer before it is sent, and returns its number.
    pub fn begin_transfer(&mut self, postings: Postings) -> usize {
        self.transfers.push((postings, Fate::Unknown));
        self.transfers.len() - 1
    }

    pub fn end_transfer(&mut self, number: usize, fate: Fate) {
        self.transfers[number].1 = fate;
        let changes =
            |branch| self.transfers[number].0.iter().any(|(account, _)| branch_of(*account) == branch);
        self.has_crossed |= fate == Fate::Acknowledged && changes(0) && changes(BRANCHES - 1);
    }

    pub fn lack(&self) -> Option<Lack> {
        let kinds = [
            (Lack::Transfer, self.has_crossed),
            (Lack::Audit, self.audits > 0),
            (Lack::TokenMove, self.token_moves > 0),
        ];
        kinds.into_iter().find(|(_, is_done)| !is_done).map(|(lack, _)| lack)
    }

    /// Takes accounts and the lengths of their journals, as the replies to one write have shown them. None may shrink.
    pub fn check_order(&mut self, lengths: &[(usize, usize)]) {
        let mut last = [0; ACCOUNTS];
        for &(account, length) in lengths {
            if length < std::mem::replace(&mut last[account], length) {
                self.inconsistency(format!("a pipeline is out of order in account {account}: {lengths:?}"));
            }
        }
    }

    pub fn saw(&mut self, account: usize, length: usize, during: Range<u64>) {
        self.sightings.push(Sighting { account, length, during });
    }

    /// Notes a move before it is sent.
    pub fn begin_move(&mut self, token: usize, from: usize, to: usize) {
        self.moved[token][from].0 -= 1;
        self.moved[token][to].1 += 1;
    }

    /// `Refused` also stands for a move that has not found the token.
    pub fn end_move(&mut self, token: usize, from: usize, to: usize, fate: Fate) {
        let moved = &mut self.moved[token];
        match fate {
            Fate::Acknowledged => {
                moved[from].1 -= 1;
                moved[to].0 += 1;
                self.token_moves += 1;
            }
            Fate::Refused => {
                moved[from].0 += 1;
                moved[to].1 -= 1;
            }
            Fate::Unknown => {}
        }
    }

    pub fn audited(&mut self, audit: &Audit, during: Range<u64>) {
        self.audits += 1;
        if audit.balances.iter().sum::<i64>() != 0 {
            self.inconsistency(format!(
                "a transaction reads the balances {:?}, whose sum is not 0",
                audit.balances
            ));
        }
        if audit.tokens.iter().any(|places| places.iter().sum::<i64>() != 1) {
            self.inconsistency(format!("a transaction does not find each token once: {:?}", audit.tokens));
        }
        for (account, length) in audit.lengths.into_iter().enumerate() {
            self.saw(account, length, during.clone());
        }
    }

    /// Judges all that has happened by the last audit and its journals. No other request may be under way.
    pub fn close(&mut self, audit: &Audit, journals: &[Vec<u8>]) {
        let verdict = journals.iter().map(|journal| self.parse(journal)).collect::<Result<Vec<_>, _>>();
        let verdict = verdict.and_then(|journals| {
            self.check_transfers(&journals, audit)?;
            self.check_tokens(audit)?;
            self.check_times(&journals)
        });
        if let Err(why) = verdict {
            self.inconsistency(why);
        }
    }

    fn parse(&self, journal: &[u8]) -> Result<Vec<Entry>, String> {
        let mut entries = Vec::new();
        let mut end = 0;
        for word in String::from_utf8_lossy(journal).split_terminator(',') {
            let number = usize::from_str_radix(word, 16).ok().filter(|number| *number < self.transfers.len());
            let number = number.ok_or_else(|| format!("a journal has {word:?}, which nobody has sent"))?;
            end += word.len() + 1;
            entries.push(Entry { number, end });
        }
        Ok(entries)
    }

    fn check_transfers(&self, journals: &[Vec<Entry>], audit: &Audit) -> Result<(), String> {
        let mut found = vec![Vec::new(); self.transfers.len()];
        for (account, journal) in journals.iter().enumerate() {
            for entry in journal {
                found[entry.number].push(account);
            }
        }
        let mut balances = [0; ACCOUNTS];
        for (number, ((postings, fate), found)) in self.transfers.iter().zip(found).enumerate() {
            if found.is_empty() && *fate != Fate::Acknowledged {
                continue;
            }
            let mut accounts = Vec::from_iter(postings.iter().map(|(account, _)| *account));
            accounts.sort_unstable();
            if found != accounts || *fate == Fate::Refused {
                return Err(format!(
                    "transfer {number} among the accounts {accounts:?}, {fate:?}, counts in {found:?}"
                ));
            }
            for (account, amount) in postings {
                balances[*account] += amount;
            }
        }
        if balances != audit.balances {
            return Err(format!(
                "the balances are {:?}, and their journals give {balances:?}",
                audit.balances
            ));
        }
        Ok(())
    }

    fn check_tokens(&self, audit: &Audit) -> Result<(), String> {
        for (token, places) in audit.tokens.iter().enumerate() {
            for (branch, count) in places.iter().enumerate() {
                let (least, most) = self.moved[token][branch];
                let gained = count - i64::from(branch == 0);
                if !(least..=most).contains(&gained) {
                    return Err(format!(
                        "branch {branch} has gained token {token} {gained} times, and its moves give {least} to {most}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Once any reply has shown a transfer in one account, every later request must find it in all of them.
    fn check_times(&self, journals: &[Vec<Entry>]) -> Result<(), String> {
        let mut shown_at = vec![u64::MAX; self.transfers.len()];
        for (account, journal) in journals.iter().enumerate() {
            // When a reply first showed so many entries.
            let mut first = vec![u64::MAX; journal.len() + 1];
            for (sighting, count) in self.sightings_of(account, journal) {
                if journal[..count].last().map_or(0, |entry| entry.end) != sighting.length {
                    return Err(format!(
                        "journal {account} was seen with {} bytes, which it never had",
                        sighting.length
                    ));
                }
                first[count] = first[count].min(sighting.during.end);
            }
            let mut earliest = u64::MAX;
            for (entry, time) in journal.iter().zip(&first[1..]).rev() {
                earliest = earliest.min(*time);
                shown_at[entry.number] = shown_at[entry.number].min(earliest);
            }
        }
        for (account, journal) in journals.iter().enumerate() {
            // Of the entries from each on, the one that was shown first.
            let mut due = vec![(u64::MAX, 0); journal.len() + 1];
            for (at, entry) in journal.iter().enumerate().rev() {
                due[at] = due[at + 1].min((shown_at[entry.number], entry.number));
            }
            for (sighting, count) in self.sightings_of(account, journal) {
                let (shown, number) = due[count];
                if shown < sighting.during.start {
                    return Err(format!(
                        "transfer {number} was shown at {shown}, and account {account} lacks it during {:?}",
                        sighting.during
                    ));
                }
            }
        }
        Ok(())
    }

    /// Each with the number of entries that it covers.
    fn sightings_of(&self, account: usize, journal: &[Entry]) -> impl Iterator<Item = (&Sighting, usize)> {
        let sightings = self.sightings.iter().filter(move |sighting| sighting.account == account);
        sightings.map(|sighting| (sighting, journal.partition_point(|entry| entry.end <= sighting.length)))
    }

    pub fn summary(&self) -> String {
        let count = |wanted| self.transfers.iter().filter(|(_, fate)| *fate == wanted).count();
        let [acknowledged, refused, unknown] = [Fate::Acknowledged, Fate::Refused, Fate::Unknown].map(count);
        let Self { token_moves, audits, .. } = self;
        format!(
            "{acknowledged} transfers ({refused} refused, {unknown} unknown), {token_moves} token moves, {audits} audits"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transfer 0 takes 5 from account 0 to account 2. `counts` is how often it has reached each.
    fn closed(fate: Fate, counts: [usize; 2], meanwhile: impl Fn(&mut Books)) -> String {
        let mut books = Books::default();
        let number = books.begin_transfer(vec![(0, -5), (2, 5)]);
        books.end_transfer(number, fate);
        meanwhile(&mut books);
        let mut audit = Audit { tokens: [[1, 0, 0, 0]; TOKENS], ..Audit::default() };
        let mut journals = vec![Vec::new(); ACCOUNTS];
        for ((account, amount), count) in [(0, -5), (2, 5)].into_iter().zip(counts) {
            audit.balances[account] = amount * count as i64;
            journals[account] = entry(number).repeat(count).into_bytes();
        }
        books.close(&audit, &journals);
        books.violations.concat()
    }

    #[test]
    fn a_transfer_counts_as_its_client_was_told_and_never_by_half() {
        for (fate, allowed) in [
            (Fate::Acknowledged, &[[1, 1]][..]),
            (Fate::Refused, &[[0, 0]]),
            (Fate::Unknown, &[[0, 0], [1, 1]]),
        ] {
            for counts in [[0, 0], [1, 1], [1, 0], [0, 1], [2, 2]] {
                assert_eq!(
                    closed(fate, counts, |_| {}).is_empty(),
                    allowed.contains(&counts),
                    "{fate:?} {counts:?}"
                );
            }
        }
        assert_eq!(closed(Fate::Acknowledged, [1, 0], |books| books.has_losses = true), "");
    }

    #[test]
    fn what_one_account_has_shown_no_other_may_lack_later() {
        let with_second_read = |during: Range<u64>| {
            closed(Fate::Unknown, [1, 1], |books| {
                books.saw(2, 2, 10..20);
                books.saw(0, 0, during.clone());
            })
        };
        assert_eq!(with_second_read(19..30), "");
        assert!(with_second_read(21..30).contains("account 0 lacks it"));
        assert!(closed(Fate::Unknown, [0, 0], |books| books.saw(0, 2, 1..2)).contains("never had"));
    }

    #[test]
    fn a_pipeline_keeps_its_order_in_each_account() {
        let in_order = |lengths: &[_]| closed(Fate::Refused, [0, 0], |books| books.check_order(lengths));
        assert_eq!(in_order(&[(0, 4), (2, 2), (0, 4), (2, 6)]), "");
        assert!(in_order(&[(0, 4), (2, 2), (0, 2)]).contains("out of order in account 0"));
    }

    #[test]
    fn only_acknowledged_work_across_shards_ends_a_lack() {
        let mut books = Books::default();
        for (to, fate) in [(7, Fate::Unknown), (1, Fate::Acknowledged), (7, Fate::Acknowledged)] {
            assert_eq!(books.lack(), Some(Lack::Transfer));
            let number = books.begin_transfer(vec![(0, -5), (to, 5)]);
            books.end_transfer(number, fate);
        }
        assert_eq!(books.lack(), Some(Lack::Audit));
        books.audited(&Audit::default(), 1..2);
        for fate in [Fate::Refused, Fate::Acknowledged] {
            assert_eq!(books.lack(), Some(Lack::TokenMove));
            books.end_move(0, 0, 3, fate);
        }
        assert_eq!(books.lack(), None);
    }

    #[test]
    fn a_token_is_found_once_and_where_its_moves_have_left_it() {
        let moved = |fate| {
            closed(Fate::Refused, [0, 0], |books| {
                books.begin_move(1, 0, 3);
                books.end_move(1, 0, 3, fate);
            })
        };
        assert_eq!([moved(Fate::Refused), moved(Fate::Unknown)], ["", ""]);
        assert!(moved(Fate::Acknowledged).contains("token 1"));
        let mut books = Books::default();
        let torn =
            Audit { balances: [1; ACCOUNTS], tokens: [[1, 0, 0, 0], [1, 1, 0, 0]], ..Audit::default() };
        books.audited(&torn, 1..2);
        assert_eq!(books.violations.len(), 2);
    }
}
