//! A run's piece for one shard, while it is gathered.
//!
//! What it becomes is decided last. With a write it goes through the log, and its reads execute between the writes. Without one it
//! makes no entry: it is a question to the leader if it needs that, and otherwise its connection reads by itself.

use std::collections::VecDeque;
use std::sync::Arc;

use slotcast_command::needs::needs;
use slotcast_command::script::run::Memory;
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::asker::Asker;
use slotcast_shard::forwarding::trailing::{MAX_READ_BYTES, may_trail};
use slotcast_shard::log::mailbox::{Hold, ReturnAddress};
use slotcast_shard::log::piece::{Piece, PieceStep, Switch};
use slotcast_shard::reply_size::{BATCH_REPLY_BYTES, estimate};
use slotcast_shard::script::job::Job;
use slotcast_shard::unit::Resolved;

use crate::server::asker;
use crate::server::dispatch::piece::hand_over;
use crate::server::dispatch::run::Submitted;
use crate::server::dispatch::scripts::{ScriptJobs, Scripted};
use crate::server::dispatch::turn::Turn;
use crate::server::recorder::Sharers;

/// Reads of a piece that a write may follow without a look at the sizes of their keys.
const UNWEIGHED_READS: usize = 8;

/// What a step demands of its piece.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A place in the log.
    Write,
    /// A script that only reads: the shard's leader.
    Script,
    /// A transaction that only reads: any replica.
    Transaction,
    /// A plain read: any replica.
    Read,
    /// The same, and it cannot be a job of a query: it names no key, or needs what a query does not tell the leader.
    BareRead,
}

/// See the module's documentation.
pub struct Draft {
    /// The database of its last step.
    pub shard: Arc<Shard>,
    pub steps: Vec<PieceStep>,
    pub units: Vec<u8>,
    pub held: VecDeque<Hold>,
    pub has_writes: bool,
    /// It begins with a query that the dispatcher has decided on, which must not wait for a log.
    pub takes_no_writes: bool,
    /// For each transaction that only reads, its step's number and what it would be in a query.
    pub as_jobs: Vec<(usize, Job)>,
    /// The bytes of its longest write.
    pub longest: usize,
    /// The database of its first step, and whether that is tracked.
    first: (u32, bool),
    switches: Vec<Switch>,
    sharers: Sharers,
    /// So many of its first steps are a query if it has no writes.
    query_steps: usize,
    /// Where its first script behind the last write begins, in steps and in bytes of units. From there on nothing needs the log.
    tail: Option<(usize, usize)>,
    has_bare_reads: bool,
    has_jobs: bool,
    reads: usize,
    /// So many steps were looked at for their replies, which add up to about so many bytes.
    weighed_steps: usize,
    reply_bytes: usize,
    /// Bytes of its trailing reads.
    trailing_bytes: usize,
}

impl Draft {
    /// An empty one.
    pub fn new(shard: &Arc<Shard>) -> Self {
        Self {
            shard: shard.clone(),
            steps: Vec::new(),
            units: Vec::new(),
            held: VecDeque::new(),
            has_writes: false,
            takes_no_writes: false,
            as_jobs: Vec::new(),
            longest: 0,
            first: (0, false),
            switches: Vec::new(),
            sharers: Sharers::default(),
            query_steps: 0,
            tail: None,
            has_bare_reads: false,
            has_jobs: false,
            reads: 0,
            weighed_steps: 0,
            reply_bytes: 0,
            trailing_bytes: 0,
        }
    }

    /// How many of its steps would be in the log.
    pub fn logged_steps(&self) -> u32 {
        (self.steps.len() - self.reads) as u32
    }

    /// Has the next steps go to this database of its shard.
    pub fn select(&mut self, database: &Arc<Shard>) {
        if !Arc::ptr_eq(&self.shard, database) {
            self.weigh_reads();
            self.shard = database.clone();
        }
    }

    /// Whether a step may come next.
    #[inline]
    pub fn takes(&mut self, kind: Kind) -> bool {
        let is_write = kind == Kind::Write;
        if self.steps.is_empty() {
            return true;
        }
        // No replica here could execute reads between the writes, and they are not to go into the log.
        let is_mixed = is_write != self.has_writes || is_write && self.reads > 0;
        if self.shard.outbound.is_relayed && is_mixed || is_write && self.takes_no_writes {
            return false;
        }
        if !is_write && !self.has_writes {
            let is_query = self.query_steps > 0 || self.needs_query(kind);
            if is_query && (self.has_bare_reads || kind == Kind::BareRead) {
                return false;
            }
        }
        if matches!(kind, Kind::Read | Kind::BareRead) {
            return true;
        }
        // Reads with a logged step behind them cannot be put off, so their replies are all held at once.
        if self.reads > UNWEIGHED_READS {
            self.weigh_reads();
        }
        self.reply_bytes <= BATCH_REPLY_BYTES
    }

    /// Whether a plain read may come next as a [trailing one](slotcast_shard::forwarding::trailing). If so, its bytes are counted.
    ///
    /// It must not overtake a message. This node sends those out when it has the leader's answer, also the messages of jobs.
    #[inline(never)]
    pub fn takes_trailing(&mut self, (command, args): Resolved<'_>) -> bool {
        let may_publish = self.has_jobs || !self.held.is_empty();
        if !self.shard.outbound.is_relayed || !self.has_writes || may_publish || !may_trail(command) {
            return false;
        }
        self.trailing_bytes += args.iter().map(<[u8]>::len).sum::<usize>() + args.len();
        self.trailing_bytes <= MAX_READ_BYTES
    }

    /// Whether it ends with trailing reads.
    pub fn has_trailing_reads(&self) -> bool {
        self.shard.outbound.is_relayed && self.has_writes && self.reads > 0
    }

    /// Whether only a query could execute a step, and those before it.
    fn needs_query(&self, kind: Kind) -> bool {
        // Relayed reads are plain ones, and about one database.
        let is_beyond_reads =
            kind == Kind::Transaction || self.query_steps > 0 || self.shard.keyspace.number != self.first.0;
        kind == Kind::Script || self.shard.outbound.is_relayed && is_beyond_reads
    }

    /// Appends a step, whose unit is in `units` if it has one.
    #[inline]
    pub fn push(&mut self, step: PieceStep, kind: Kind, entry: &Entry, session: &Session) {
        let database = self.shard.keyspace.number;
        let tracking = session.tracking.remembers();
        if self.steps.is_empty() {
            self.first = (database, tracking);
        } else if self.switches.last().map_or(self.first, |last| (last.database, last.tracking))
            != (database, tracking)
        {
            self.switches.push(Switch { step: self.steps.len(), database, tracking });
        }
        self.sharers = self.sharers.and(entry);
        self.reads += usize::from(matches!(step, PieceStep::Read(_)));
        self.has_jobs |= matches!(step, PieceStep::Script(_));
        match kind {
            Kind::Write => self.tail = None,
            Kind::Script if self.has_writes && self.tail.is_none() => {
                self.tail = Some((self.steps.len(), self.units.len()))
            }
            _ => {}
        }
        self.steps.push(step);
        self.has_writes |= kind == Kind::Write;
        self.has_bare_reads |= kind == Kind::BareRead;
        if !self.has_writes && self.needs_query(kind) {
            self.query_steps = self.steps.len();
        }
    }

    /// Counts the replies to a transaction's reads.
    pub fn weigh(&mut self, requests: &[Resolved<'_>]) {
        for request in requests.iter().filter(|(command, _)| !command.is_write() && !command.runs_scripts()) {
            self.reply_bytes = self.reply_bytes.saturating_add(self.weight_of(*request));
        }
    }

    #[inline(never)]
    fn weigh_reads(&mut self) {
        for step in &self.steps[self.weighed_steps..] {
            if let PieceStep::Read(args) = step
                && let Ok(entry) = entry_of(args.as_args())
            {
                self.reply_bytes =
                    self.reply_bytes.saturating_add(self.weight_of((entry.command, args.as_args())));
            }
        }
        self.weighed_steps = self.steps.len();
    }

    fn weight_of(&self, (command, args): Resolved<'_>) -> usize {
        let Ok(needs) = needs(command, args).map(Needs::closed) else { return 0 };
        // The piece itself may bring the value.
        estimate(&self.shard.lock(&needs, 0), command, args).max(self.longest)
    }

    /// Whether it goes to its shard's leader.
    pub fn is_sent(&self, turn: &Turn<'_>) -> bool {
        self.has_writes || self.shard.outbound.is_relayed || self.query_steps > 0 && turn.is_standalone()
    }

    /// Hands it to its shard, if it needs that. `messages` are its logged ones, and `times_all` has each step timed by itself.
    pub fn submit(
        mut self,
        turn: &Turn<'_>,
        session: &Session,
        jobs: &mut ScriptJobs,
        messages: &[u8],
        times_all: bool,
    ) -> Submitted {
        let sharers = self.sharers;
        if !self.is_sent(turn) {
            return Submitted { shard: self.shard.id, answer: None, steps: 0, sharers };
        }
        if let Some((steps, units)) = self.tail {
            self.steps.truncate(steps);
            self.units.truncate(units);
        }
        let (database, tracking) = self.first;
        let mut asker = Asker { is_quick: sharers.slow == 0 && !times_all, tracking, ..asker(session) };
        if !tracking && self.switches.iter().any(|switch| switch.tracking) {
            // A leader learns only whether anything is tracked.
            asker.tracking = true;
            self.switches.insert(0, Switch { step: 0, database, tracking });
        }
        let (mut reply, answer) = ReturnAddress::here();
        reply.held = self.held;
        let mut piece = Piece {
            asker,
            proto: session.proto,
            database,
            switches: self.switches,
            ..Piece::of(reply, self.steps)
        };
        if !self.has_writes && self.query_steps > 0 && self.shard.outbound.sends_queries(asker) {
            for (step, job) in self.as_jobs {
                piece.steps[step] = PieceStep::Script(Box::new(job));
            }
            piece.steps.truncate(self.query_steps);
            make_reads_jobs(turn, session, jobs, &mut piece);
            self.units.clear();
        }
        let steps = piece.steps.len();
        hand_over(&self.shard, piece, self.units, messages);
        Submitted { shard: self.shard.id, answer: Some(answer), steps, sharers }
    }
}

fn make_reads_jobs(turn: &Turn<'_>, session: &Session, jobs: &mut ScriptJobs, piece: &mut Piece) {
    for step in 0..piece.steps.len() {
        let PieceStep::Read(args) = &piece.steps[step] else { continue };
        let args = args.as_args();
        let Ok(Entry { command, .. }) = entry_of(args) else { continue };
        let slot = if let Ok(Needs::Slot(slot)) = needs(command, args).map(Needs::closed) {
            Some(slot)
        } else {
            None
        };
        let (_, database) = piece.setting_of(step);
        let scripted = Scripted { requests: &[(command, args)], watched: None, slot, database };
        let job = jobs.job(turn, session, scripted, Memory::default());
        piece.steps[step] = PieceStep::Script(Box::new(job));
    }
}
