//! A bank's client: the requests that it sends, and what it notes of their replies.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use slotcast_wire::frame::Frame;

use crate::bank::books::{Audit, Fate, Lack, Postings, TOKENS, entry};
use crate::bank::line::{Answer, Line, Manner, Operation, Words};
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

/// What follows a transfer across shards in one write. A node joins each audit or move with the transfer before it, and executes them as one.
/// It joins no transfer to an earlier one, because of its APPEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sequel {
    /// An audit.
    Audit,
    /// A second transfer, and an audit.
    TransferAndAudit,
    /// A token's move between the branches that the transfer leaves out, and an audit. That uses the move's slots, and so goes alone.
    MoveAndAudit,
}

impl Sequel {
    /// Each once.
    pub const ALL: [Sequel; 3] = [Sequel::Audit, Sequel::TransferAndAudit, Sequel::MoveAndAudit];
}

/// What an operation does, as the books know it.
enum Purpose {
    /// Its number.
    Transfer(usize, Postings),
    Move {
        token: usize,
        from: usize,
        to: usize,
    },
    Audit,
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
            0..35 => self.transfer_across().await,
            35..50 => {
                let sequel = Sequel::ALL[self.rng.random_range(0..Sequel::ALL.len())];
                self.pipeline(sequel).await
            }
            50..60 => self.open().await && self.audit().await,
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

    /// The same, but as long as the bank [lacks](Bank::lack) something, it tries that.
    pub async fn work_on_lack(&mut self) -> bool {
        let lack = self.bank.books().lack();
        match lack {
            Some(Lack::Transfer) => self.transfer_among_all().await,
            // The audit finds the tokens.
            Some(Lack::Audit | Lack::TokenMove) => {
                self.open().await && self.audit().await && self.move_token().await
            }
            None => self.work().await,
        }
    }

    /// Moves money among two to four branches; whether that was acknowledged.
    pub async fn transfer_across(&mut self) -> bool {
        let accounts = self.draw_accounts(&[]);
        self.transfer(&accounts, self.bank.is_whole).await
    }

    /// Changes every account in one transaction; whether that was acknowledged.
    pub async fn transfer_among_all(&mut self) -> bool {
        let postings = self.draw_postings(&Vec::from_iter(0..ACCOUNTS));
        self.post(postings, Manner::Transaction, None).await
    }

    /// Sends a transfer and its sequel in one write; whether any of them was acknowledged.
    pub async fn pipeline(&mut self, sequel: Sequel) -> bool {
        if !self.open().await {
            return false;
        }
        let second = match sequel {
            Sequel::Audit => None,
            Sequel::TransferAndAudit => Some(self.begin_transfer_without(&[])),
            Sequel::MoveAndAudit => Some(self.begin_move()),
        };
        let first = match second {
            Some((Purpose::Move { from, to, .. }, _)) => self.begin_transfer_without(&[from, to]),
            _ => self.begin_transfer_without(&[]),
        };
        let audit = (Purpose::Audit, self.reading("STRLEN"));
        self.perform([first].into_iter().chain(second).chain([audit])).await
    }

    /// One in each of two to four branches.
    fn draw_accounts(&mut self, left_out: &[usize]) -> Vec<usize> {
        let mut branches = Vec::from_iter((0..BRANCHES).filter(|branch| !left_out.contains(branch)));
        branches.shuffle(&mut self.rng);
        branches.truncate([2, 2, 3, 4][self.rng.random_range(0..4)]);
        branches.iter().map(|branch| 2 * branch + self.rng.random_range(0..2)).collect()
    }

    fn begin_transfer_without(&mut self, branches: &[usize]) -> (Purpose, Operation) {
        let accounts = self.draw_accounts(branches);
        let postings = self.draw_postings(&accounts);
        self.begin_transfer(postings, Manner::Transaction, None)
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

    async fn post(&mut self, postings: Postings, manner: Manner, balances: Option<Vec<i64>>) -> bool {
        self.perform([self.begin_transfer(postings, manner, balances)]).await
    }

    /// As a pipeline, the transfer is one script.
    fn begin_transfer(
        &self,
        postings: Postings,
        manner: Manner,
        balances: Option<Vec<i64>>,
    ) -> (Purpose, Operation) {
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
        (Purpose::Transfer(number, postings), Operation { requests, manner })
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
        let begun = self.begin_move();
        self.perform([begun]).await
    }

    fn begin_move(&mut self) -> (Purpose, Operation) {
        let token = self.rng.random_range(0..TOKENS);
        let from = self.tokens[token];
        let to = (from + self.rng.random_range(1..BRANCHES)) % BRANCHES;
        let request = match token {
            0 => words(&["RENAME", &self.bank.key(from, "token"), &self.bank.key(to, "token")]),
            _ => words(&["SMOVE", &self.bank.key(from, "tokens"), &self.bank.key(to, "tokens"), "token"]),
        };
        self.bank.books().begin_move(token, from, to);
        // If the token is not there, that is as good a guess as any.
        self.tokens[token] = to;
        (Purpose::Move { token, from, to }, Operation { requests: vec![request], manner: Manner::Pipeline })
    }

    /// Reads all accounts in one transaction; whether that was answered.
    pub async fn audit(&mut self) -> bool {
        self.perform([(Purpose::Audit, self.reading("STRLEN"))]).await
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
        if !self.open().await || !self.transfer_among_all().await {
            return false;
        }
        let Some((audit, journals, during)) = self.read_all("GET").await else { return false };
        let mut books = self.bank.books();
        books.audited(&audit, during);
        books.close(&audit, &journals);
        true
    }

    async fn read_all(&mut self, journal_read: &str) -> Option<(Audit, Vec<Vec<u8>>, Range<u64>)> {
        let Operation { requests, manner } = self.reading(journal_read);
        let (Answer::Done(replies), during) = self.send(requests, manner).await else { return None };
        let (audit, journals) = self.found(&replies);
        Some((audit, journals, during))
    }

    /// An audit's requests. `journal_read` is STRLEN, or GET for the journals themselves.
    fn reading(&self, journal_read: &str) -> Operation {
        let mut requests = Vec::new();
        for account in 0..ACCOUNTS {
            requests.push(words(&["GET", &self.bank.balance(account)]));
            requests.push(words(&[journal_read, &self.bank.journal(account)]));
            let (verb, name) = [("EXISTS", "token"), ("SCARD", "tokens")][account % TOKENS];
            requests.push(words(&[verb, &self.bank.key(branch_of(account), name)]));
        }
        Operation { requests, manner: Manner::Transaction }
    }

    /// What the replies to an audit show, and the journals if it has read them.
    fn found(&mut self, replies: &[Frame]) -> (Audit, Vec<Vec<u8>>) {
        let mut audit = Audit::default();
        let mut journals = Vec::new();
        for (account, replies) in replies.as_chunks::<3>().0.iter().enumerate() {
            let journal = replies[1].as_bytes();
            audit.balances[account] = integer(&replies[0]);
            audit.lengths[account] = journal.map_or(integer(&replies[1]) as usize, <[u8]>::len);
            audit.tokens[account % TOKENS][branch_of(account)] = integer(&replies[2]);
            journals.push(journal.unwrap_or_default().to_vec());
            if integer(&replies[2]) > 0 {
                self.tokens[account % TOKENS] = branch_of(account);
            }
        }
        (audit, journals)
    }

    /// Sends operations in one write, and enters what came of each in the books; whether any was acknowledged.
    async fn perform(&mut self, begun: impl IntoIterator<Item = (Purpose, Operation)>) -> bool {
        let (purposes, operations): (Vec<_>, Vec<_>) = begun.into_iter().unzip();
        let (answers, during) = self.send_all(&operations).await;
        let mut lengths = Vec::new();
        let mut is_acknowledged = false;
        for (purpose, answer) in purposes.into_iter().zip(answers) {
            let mut fate = fate(&answer);
            let replies = if let Answer::Done(replies) = answer { replies } else { Vec::new() };
            match purpose {
                Purpose::Transfer(number, postings) => {
                    let mut books = self.bank.books();
                    books.end_transfer(number, fate);
                    let replies =
                        if let [Frame::Array(of_script)] = &replies[..] { of_script } else { &replies };
                    for ((account, _), length) in postings.iter().zip(replies.iter().skip(1).step_by(2)) {
                        books.saw(*account, integer(length) as usize, during.clone());
                        lengths.push((*account, integer(length) as usize));
                    }
                }
                Purpose::Move { token, from, to } => {
                    if replies == [Frame::Integer(0)] {
                        fate = Fate::Refused;
                    }
                    self.bank.books().end_move(token, from, to, fate);
                }
                Purpose::Audit if fate == Fate::Acknowledged => {
                    let (audit, _) = self.found(&replies);
                    self.bank.books().audited(&audit, during.clone());
                    lengths.extend(audit.lengths.into_iter().enumerate());
                }
                Purpose::Audit => {}
            }
            is_acknowledged |= fate == Fate::Acknowledged;
        }
        self.bank.books().check_order(&lengths);
        is_acknowledged
    }

    async fn send(&mut self, requests: Vec<Words>, manner: Manner) -> (Answer, Range<u64>) {
        let (mut answers, during) = self.send_all(&[Operation { requests, manner }]).await;
        (answers.pop().unwrap_or(Answer::Unknown), during)
    }

    async fn send_all(&mut self, operations: &[Operation]) -> (Vec<Answer>, Range<u64>) {
        let began = self.line.now();
        let answers = self.line.send(operations).await;
        let answers = operations.iter().zip(answers).map(|(operation, answer)| self.judge(operation, answer));
        (answers.collect(), began..self.line.now())
    }

    /// What stays `Done` has one reply for each request, and no error.
    fn judge(&self, Operation { requests, manner }: &Operation, answer: Answer) -> Answer {
        let Answer::Done(replies) = &answer else { return answer };
        if replies.iter().any(|reply| reply.as_error().as_deref() == Some(NO_TOKEN)) {
            return Answer::Refused;
        }
        let count = requests.len();
        if replies.len() != count || replies.iter().any(|reply| reply.as_error().is_some()) {
            let verb = &requests[0][0];
            self.bank
                .books()
                .violation(format!("{count} requests from {verb} on, {manner:?}, get {replies:?}"));
            return Answer::Unknown;
        }
        answer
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
