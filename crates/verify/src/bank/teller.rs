//! A bank's client: the requests that it sends, and what it notes of their replies.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use slotcast_wire::frame::Frame;

use crate::bank::books::{Audit, Fate, Postings, TOKENS, entry};
use crate::bank::{ACCOUNTS, BRANCHES, Bank, branch_of};

/// The error of a RENAME that has not found its token.
pub const NO_TOKEN: &str = "ERR no such key";
/// Puts the tokens down once, however often and however late it runs.
const OPEN: &str = "if redis.call('setnx', KEYS[1], 1) == 1 then
    redis.call('set', KEYS[2], 'token') redis.call('sadd', KEYS[3], 'token') end
    return 1";
/// Takes a balance and a journal for each account, and answers as the transaction does.
const TRANSFER: &str = "local replies = {}
    for at = 1, #KEYS, 2 do
        replies[at] = redis.call('incrby', KEYS[at], ARGV[at])
        replies[at + 1] = redis.call('append', KEYS[at + 1], ARGV[at + 1])
    end
    return replies";

/// A command and its arguments.
pub type Words = Vec<String>;

/// How requests are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manner {
    /// One behind the other. At most the last one writes.
    Pipeline,
    /// Between MULTI and EXEC.
    Transaction,
    /// The same on the connection of the last requests, and not at all if that is closed.
    Watched,
    /// A transaction whose client closes a moment later, without waiting for the reply.
    Abandoned,
}

/// What came of requests.
#[derive(Clone, Debug)]
pub enum Answer {
    /// Their replies; of a transaction, what EXEC has answered.
    Done(Vec<Frame>),
    /// They had no effect, perhaps because a watched key has changed.
    Refused,
    /// They may take effect once, at any time, or never.
    Unknown,
}

/// A plain client's way to a standalone port.
pub trait Line {
    /// The time, on a clock that all of a bank's clients share.
    fn now(&self) -> u64;

    /// Sends requests, and repeats none that may have had an effect.
    fn send(&mut self, requests: Vec<Words>, manner: Manner) -> impl Future<Output = Answer>;
}

/// One client of a bank.
pub struct Teller<L> {
    /// Its connection.
    pub line: L,
    bank: Bank,
    rng: SmallRng,
    is_open: bool,
    /// The branches where it has last seen the tokens.
    tokens: [usize; TOKENS],
}

impl<L: Line> Teller<L> {
    /// One that has sent nothing yet.
    pub fn new(bank: &Bank, line: L, seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { line, bank: bank.clone(), rng, is_open: false, tokens: [0; TOKENS] }
    }

    /// Does one thing at random; whether that was a request over several slots, and it was answered.
    pub async fn work(&mut self) -> bool {
        match self.rng.random_range(0..100) {
            0..45 => self.transfer_across().await,
            45..60 => self.open().await && self.audit().await,
            60..75 => self.open().await && self.move_token().await,
            75..87 => {
                self.transfer_within().await;
                false
            }
            _ => {
                self.glance().await;
                false
            }
        }
    }

    /// Moves money among two to four branches; whether that was acknowledged.
    pub async fn transfer_across(&mut self) -> bool {
        let mut branches = Vec::from_iter(0..BRANCHES);
        branches.shuffle(&mut self.rng);
        branches.truncate([2, 2, 3, 4][self.rng.random_range(0..4)]);
        let accounts = Vec::from_iter(branches.iter().map(|branch| 2 * branch + self.rng.random_range(0..2)));
        self.transfer(&accounts, self.bank.is_whole).await
    }

    async fn transfer_within(&mut self) {
        let account = self.rng.random_range(0..ACCOUNTS);
        self.transfer(&[account, account ^ 1], true).await;
    }

    async fn transfer(&mut self, accounts: &[usize], may_be_script: bool) -> bool {
        let postings = self.draw_postings(accounts);
        match self.rng.random_range(0..10) {
            0..3 => self.post_watched(postings).await,
            3 => self.post(postings, Manner::Abandoned, None).await,
            4..6 if may_be_script => self.post(postings, Manner::Pipeline, None).await,
            _ => self.post(postings, Manner::Transaction, None).await,
        }
    }

    /// The amounts differ, so that the halves of two transfers do not make up for each other.
    fn draw_postings(&mut self, accounts: &[usize]) -> Postings {
        let mut postings =
            Vec::from_iter(accounts.iter().map(|account| (*account, self.rng.random_range(1..100_000))));
        postings[0].1 = -postings[1..].iter().map(|(_, amount)| amount).sum::<i64>();
        postings
    }

    /// Writes back what it has read, so a change that WATCH has missed breaks the sum.
    async fn post_watched(&mut self, postings: Postings) -> bool {
        let keys = Vec::from_iter(postings.iter().map(|(account, _)| self.bank.balance(*account)));
        let mut requests = vec![[&["WATCH".to_owned()], &keys[..]].concat()];
        requests.extend(keys.iter().map(|key| words(&["GET", key])));
        let (Answer::Done(replies), _) = self.send(requests, Manner::Pipeline).await else { return false };
        let balances = Vec::from_iter(replies[1..].iter().map(integer));
        self.post(postings, Manner::Watched, Some(balances)).await
    }

    /// As a pipeline, the transfer is one script.
    async fn post(&mut self, postings: Postings, manner: Manner, balances: Option<Vec<i64>>) -> bool {
        let number = self.bank.books().begin_transfer(postings.clone());
        let mut requests = Vec::new();
        for (at, (account, amount)) in postings.iter().enumerate() {
            let key = self.bank.balance(*account);
            requests.push(match &balances {
                Some(balances) => words(&["SET", &key, &(balances[at] + amount).to_string()]),
                None if *amount < 0 && manner != Manner::Pipeline => {
                    words(&["DECRBY", &key, &(-amount).to_string()])
                }
                None => words(&["INCRBY", &key, &amount.to_string()]),
            });
            requests.push(words(&["APPEND", &self.bank.journal(*account), &entry(number)]));
        }
        if manner == Manner::Pipeline {
            let mut script = words(&["EVAL", TRANSFER, &requests.len().to_string()]);
            script.extend([1, 2].iter().flat_map(|at| requests.iter().map(|request| request[*at].clone())));
            requests = vec![script];
        }
        let (answer, during) = self.send(requests, manner).await;
        let mut books = self.bank.books();
        books.end_transfer(number, fate(&answer));
        let Answer::Done(replies) = answer else { return false };
        let replies = if let [Frame::Array(of_script)] = &replies[..] { of_script } else { &replies };
        for ((account, _), length) in postings.iter().zip(replies.iter().skip(1).step_by(2)) {
            books.saw(*account, integer(length) as usize, during.clone());
        }
        true
    }

    /// Reads two accounts outside any transaction, one after the other. The higher shard comes first, since a transfer takes effect there first.
    async fn glance(&mut self) {
        let mut accounts = [(); 2].map(|()| self.rng.random_range(0..ACCOUNTS));
        accounts.sort_unstable();
        for account in accounts.into_iter().rev() {
            let read = words(&["STRLEN", &self.bank.journal(account)]);
            if let (Answer::Done(replies), during) = self.send(vec![read], Manner::Pipeline).await {
                self.bank.books().saw(account, integer(&replies[0]) as usize, during);
            }
        }
    }

    /// Whether the tokens are known to exist.
    async fn open(&mut self) -> bool {
        if !self.is_open {
            let [mark, key, set] = ["open", "token", "tokens"].map(|name| self.bank.key(0, name));
            let (answer, _) =
                self.send(vec![words(&["EVAL", OPEN, "3", &mark, &key, &set])], Manner::Pipeline).await;
            self.is_open = matches!(answer, Answer::Done(_));
        }
        self.is_open
    }

    async fn move_token(&mut self) -> bool {
        let token = self.rng.random_range(0..TOKENS);
        let from = self.tokens[token];
        let to = (from + self.rng.random_range(1..BRANCHES)) % BRANCHES;
        let request = match token {
            0 => words(&["RENAME", &self.bank.key(from, "token"), &self.bank.key(to, "token")]),
            _ => words(&["SMOVE", &self.bank.key(from, "tokens"), &self.bank.key(to, "tokens"), "token"]),
        };
        self.bank.books().begin_move(token, from, to);
        let fate = match self.send(vec![request], Manner::Pipeline).await.0 {
            Answer::Done(replies) if replies == [Frame::Integer(0)] => Fate::Refused,
            answer => fate(&answer),
        };
        self.bank.books().end_move(token, from, to, fate);
        // If the token was not there, that is as good a guess as any.
        self.tokens[token] = to;
        fate == Fate::Acknowledged
    }

    /// Reads all accounts in one transaction; whether that was answered.
    pub async fn audit(&mut self) -> bool {
        let Some((audit, _, during)) = self.read_all("STRLEN").await else { return false };
        self.bank.books().audited(&audit, during);
        true
    }

    /// The length of each journal, or why the accounts are not of one moment. It needs no books, and takes a bank without keys too.
    pub async fn inspect(&mut self) -> Option<Result<Vec<i64>, String>> {
        let (audit, ..) = self.read_all("STRLEN").await?;
        let tokens = audit.tokens.map(|places| places.iter().sum::<i64>());
        if audit.balances.iter().sum::<i64>() != 0 || tokens != [0; TOKENS] && tokens != [1; TOKENS] {
            return Some(Err(format!("the accounts are not of one moment: {audit:?}")));
        }
        Some(Ok(audit.lengths.map(|length| length as i64).into()))
    }

    /// Writes to every account, reads all, and judges the books; whether both were answered. No other client may be at work.
    pub async fn close_books(&mut self) -> bool {
        let postings = self.draw_postings(&Vec::from_iter(0..ACCOUNTS));
        if !self.open().await || !self.post(postings, Manner::Transaction, None).await {
            return false;
        }
        let Some((audit, journals, during)) = self.read_all("GET").await else { return false };
        let mut books = self.bank.books();
        books.audited(&audit, during);
        books.close(&audit, &journals);
        true
    }

    /// `journal_read` is STRLEN, or GET for the journals themselves.
    async fn read_all(&mut self, journal_read: &str) -> Option<(Audit, Vec<Vec<u8>>, Range<u64>)> {
        let mut requests = Vec::new();
        for account in 0..ACCOUNTS {
            requests.push(words(&["GET", &self.bank.balance(account)]));
            requests.push(words(&[journal_read, &self.bank.journal(account)]));
            let (verb, name) = [("EXISTS", "token"), ("SCARD", "tokens")][account % TOKENS];
            requests.push(words(&[verb, &self.bank.key(branch_of(account), name)]));
        }
        let (Answer::Done(replies), during) = self.send(requests, Manner::Transaction).await else {
            return None;
        };
        let mut audit = Audit::default();
        let mut journals = Vec::new();
        for (account, replies) in replies.chunks_exact(3).enumerate() {
            let journal = replies[1].as_bytes();
            audit.balances[account] = integer(&replies[0]);
            audit.lengths[account] = journal.map_or(integer(&replies[1]) as usize, <[u8]>::len);
            audit.tokens[account % TOKENS][branch_of(account)] = integer(&replies[2]);
            journals.push(journal.unwrap_or_default().to_vec());
            if integer(&replies[2]) > 0 {
                self.tokens[account % TOKENS] = branch_of(account);
            }
        }
        Some((audit, journals, during))
    }

    /// What is `Done` has one reply for each request, and no error.
    async fn send(&mut self, requests: Vec<Words>, manner: Manner) -> (Answer, Range<u64>) {
        let count = requests.len();
        let began = self.line.now();
        let verb = requests[0][0].clone();
        let answer = match self.line.send(requests, manner).await {
            Answer::Done(replies)
                if replies.iter().any(|reply| reply.as_error().as_deref() == Some(NO_TOKEN)) =>
            {
                Answer::Refused
            }
            Answer::Done(replies)
                if replies.len() != count || replies.iter().any(|reply| reply.as_error().is_some()) =>
            {
                self.bank
                    .books()
                    .violation(format!("{count} requests from {verb} on, {manner:?}, get {replies:?}"));
                Answer::Unknown
            }
            answer => answer,
        };
        (answer, began..self.line.now())
    }
}

fn fate(answer: &Answer) -> Fate {
    match answer {
        Answer::Done(_) => Fate::Acknowledged,
        Answer::Refused => Fate::Refused,
        Answer::Unknown => Fate::Unknown,
    }
}

fn words(words: &[&str]) -> Words {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// What is no number counts as 0, as a missing key does.
fn integer(reply: &Frame) -> i64 {
    match reply {
        Frame::Integer(number) => *number,
        other => other.as_bytes().and_then(|bytes| str::from_utf8(bytes).ok()?.parse().ok()).unwrap_or(0),
    }
}
