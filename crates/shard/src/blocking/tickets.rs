//! A node's blocked requests that stand in the queues of their shard's leader, where the clients of all nodes are served in one order.
//!
//! Each has a *ticket*. When the leader says that its turn has come, its request is relayed like any other. The leader keeps the
//! element free of other waiters until it hears what came of that. However many wait, the node has one poll open at the leader.
//! Nothing here depends on a replica of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_command::spec::Flags;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::asker::PieceReply;
use crate::blocking::waiters::Waiter;
use crate::forwarding::errand::Errand;
use crate::forwarding::outbound::Outbound;
use crate::forwarding::queue_update::{QueueNews, QueueUpdate};
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{put_request, put_selection};
use crate::log::selection::Selection;

/// Bytes of the requests in an update, unless one alone is longer. The others go with the next.
const UPDATE_BYTES: usize = 256 << 10;
/// During an upgrade, while leaders keep no queues for other nodes: how often they are asked about each ticket.
const RECHECK: Duration = Duration::from_millis(50);
/// Between two looks for tickets that hold a turn. One that does so at both leaves the leader's queues until its connection goes on.
const HOLD: Duration = Duration::from_millis(500);

/// One for each blocked connection at most.
pub struct Tickets {
    outbound: Arc<Outbound>,
    state: Mutex<State>,
    news: Notify,
}

#[derive(Default)]
struct State {
    /// The next number, so the tickets are in their order of arrival.
    next: u64,
    tickets: BTreeMap<u64, Ticket>,
    /// Those that the leader has to be told of: that they wait, or, if they are gone, that they leave.
    changed: BTreeSet<u64>,
    /// Of the session's turns.
    heard: u64,
    is_updating: bool,
    is_closed: bool,
}

struct Ticket {
    waiter: Arc<Waiter>,
    database: u32,
    /// With the ids that its `$` stand for, once the leader has said them.
    request: Arc<OwnedArgs>,
    standing: Standing,
    /// Its connection has an answer to take, or to wait for.
    is_asked: bool,
    /// It held its turn at the last look: see [`HOLD`].
    is_holding: bool,
    /// Where the first answer goes. That is waited for whatever the timeout: the element may be there.
    first: Option<ReturnAddress>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Waits,
    /// Its turn came while its connection had an answer to take.
    HasTurn,
    /// Its request was sent or refused.
    Spent,
}

/// No leader has answered in time.
struct Unanswered;

/// Tickets that leave, and those that wait with their databases and requests.
type Changes = (Vec<u64>, Vec<(u64, u32, Arc<OwnedArgs>)>);

impl Ticket {
    /// Where an answer goes; `None`: its connection has yet to take the last.
    fn address(&mut self) -> Option<ReturnAddress> {
        if std::mem::replace(&mut self.is_asked, true) {
            return self.first.take();
        }
        let (reply, answer) = ReturnAddress::here();
        self.waiter.ask(answer);
        Some(reply)
    }

    fn take_turn(&mut self, outbound: &Outbound) {
        let Some(reply) = self.address() else { return self.standing = Standing::HasTurn };
        self.standing = Standing::Spent;
        let (command, mut units) = (self.waiter.request().0, Vec::new());
        if command.is_write() {
            put_selection(Selection { database: self.database, count: 1 }, &mut units);
            put_request(self.request.encoded(), &mut units);
        }
        let step = match command.is_write() {
            false => PieceStep::Read((*self.request).clone()),
            // The leader may answer it with OOM.
            true if command.flags.has(Flags::DENYOOM) => PieceStep::Logged,
            true => PieceStep::Awaited(self.waiter.clone()),
        };
        let (asker, proto) = (self.waiter.asker, self.waiter.proto);
        outbound
            .submit(Piece { asker, proto, database: self.database, ..Piece::of(reply, vec![step]) }, units);
    }

    /// Has its connection route it again.
    fn refuse(&mut self) {
        self.standing = Standing::Spent;
        self.address().into_iter().for_each(|reply| reply.send(PieceReply::NotLeader));
    }
}

impl State {
    fn waiting(&mut self, number: u64) -> Option<&mut Ticket> {
        self.tickets.get_mut(&number).filter(|ticket| ticket.standing == Standing::Waits)
    }

    fn take_changes(&mut self) -> Changes {
        let (mut leaving, mut waiting, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < UPDATE_BYTES
            && let Some(number) = self.changed.pop_first()
        {
            match self.tickets.get(&number) {
                None => leaving.push(number),
                Some(Ticket { standing: Standing::Waits, database, request, .. }) => {
                    bytes += request.encoded().len();
                    waiting.push((number, *database, request.clone()));
                }
                Some(ticket) => leaving.extend(ticket.is_holding.then_some(number)),
            }
        }
        (leaving, waiting)
    }

    /// The leader knows of none.
    fn begin_again(&mut self) {
        (self.changed, self.heard, self.is_updating) = (self.tickets.keys().copied().collect(), 0, false);
    }

    /// The leader has nothing for a ticket now.
    fn confirm(&mut self, number: u64) {
        if let Some(first) = self.waiting(number).and_then(|ticket| ticket.first.take()) {
            first.send(PieceReply::Nothing);
        }
    }

    fn resolve(&mut self, number: u64, encoded: &[u8]) {
        let mut request = Request::default();
        if let Ok(Parsed::Request(_)) =
            RequestParser::default().parse(encoded, &Limits::TRUSTED, &mut request)
            && let Some(ticket) = self.tickets.get_mut(&number)
        {
            ticket.request = Arc::new(request.args(encoded).into());
        }
    }

    /// A client that does not read its replies must not keep elements from the waiters behind it. Whether any has to leave.
    fn withdraw_holders(&mut self) -> bool {
        for (number, ticket) in
            self.tickets.iter_mut().filter(|(_, ticket)| ticket.standing != Standing::Waits)
        {
            if std::mem::replace(&mut ticket.is_holding, true) {
                ticket.standing = Standing::Spent;
                self.changed.insert(*number);
            }
        }
        !self.changed.is_empty()
    }

    fn refuse_all(&mut self) {
        self.tickets
            .values_mut()
            .filter(|ticket| ticket.standing == Standing::Waits)
            .for_each(Ticket::refuse);
    }
}

impl Tickets {
    /// None yet. `outbound`: a stand-in's.
    pub fn new(outbound: Arc<Outbound>) -> Self {
        Self { outbound, state: Mutex::default(), news: Notify::new() }
    }

    /// Takes a ticket. The waiter is asked at once, and answered with nothing if it has to wait.
    pub fn join(&self, waiter: &Arc<Waiter>, database: u32, request: Arc<OwnedArgs>) -> u64 {
        let (waiter, standing) = (waiter.clone(), Standing::Waits);
        let mut ticket =
            Ticket { waiter, database, request, standing, is_asked: false, is_holding: false, first: None };
        ticket.first = ticket.address();
        let mut state = self.state.lock();
        if state.is_closed {
            ticket.refuse();
        }
        let number = state.next;
        state.next += 1;
        state.tickets.insert(number, ticket);
        self.note_change(&mut state, number);
        number
    }

    /// Its connection has taken an answer without an element: it keeps its place.
    pub fn go_on(&self, number: u64) {
        let state = &mut *self.state.lock();
        let Some(ticket) = state.tickets.get_mut(&number) else { return };
        (ticket.is_asked, ticket.is_holding) = (false, false);
        match ticket.standing {
            _ if state.is_closed => ticket.refuse(),
            Standing::Waits => {}
            Standing::HasTurn => ticket.take_turn(&self.outbound),
            Standing::Spent => {
                ticket.standing = Standing::Waits;
                self.note_change(state, number);
            }
        }
    }

    /// A ticket's request, with the ids that its `$` stand for if those are known.
    pub fn request(&self, number: u64) -> Option<Arc<OwnedArgs>> {
        self.state.lock().tickets.get(&number).map(|ticket| ticket.request.clone())
    }

    /// Gives a ticket up; false: it was asked just now, and its answer is on its way.
    pub fn leave(&self, number: u64) -> bool {
        let mut state = self.state.lock();
        let leaves = state.tickets.get(&number).is_none_or(|ticket| !ticket.is_asked);
        if leaves && state.tickets.remove(&number).is_some() {
            self.note_change(&mut state, number);
        }
        leaves
    }

    /// Nobody will take its answer any more.
    pub fn forget(&self, number: u64) {
        let mut state = self.state.lock();
        if state.tickets.remove(&number).is_some() {
            self.note_change(&mut state, number);
        }
    }

    /// The shard is gone: all are routed again.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.refuse_all();
    }

    fn note_change(&self, state: &mut State, number: u64) {
        if !state.is_closed {
            state.changed.insert(number);
            self.news.notify_one();
        }
    }

    /// Keeps the tickets known to whoever leads, for ever. `has_queues`: whether all nodes know
    /// [sessions](crate::forwarding::queue_update).
    pub async fn follow_leaders(&self, has_queues: impl Fn() -> bool) {
        for count in 0..u64::MAX {
            while self.state.lock().tickets.is_empty() {
                self.news.notified().await;
            }
            self.state.lock().begin_again();
            if !has_queues() {
                self.ask_about_each().await;
            } else if let Err(Unanswered) = self.run_session((self.outbound.life(), count)).await {
                self.state.lock().refuse_all();
            }
        }
    }

    /// Ends when the leader does not know the session, or nobody has waited for the length of a poll.
    async fn run_session(&self, session: (u64, u64)) -> Result<(), Unanswered> {
        if !self.update(session, 0).await? {
            return Ok(());
        }
        let updates = async {
            let mut sequence = 1;
            while self.update(session, sequence).await? {
                sequence += 1;
            }
            Ok(())
        };
        let polls = async {
            let is_idle =
                |state: &State| state.tickets.is_empty() && state.changed.is_empty() && !state.is_updating;
            while self.exchange(session, 0, &Changes::default()).await? && !is_idle(&self.state.lock()) {}
            Ok(())
        };
        let looks = async {
            loop {
                sleep(HOLD).await;
                if self.state.lock().withdraw_holders() {
                    self.news.notify_one();
                }
            }
        };
        tokio::select! {
            biased;
            ended = updates => ended,
            ended = looks => ended,
            ended = polls => ended,
        }
    }

    /// Waits for changes and sends them; false: the leader does not know the session.
    async fn update(&self, session: (u64, u64), sequence: u64) -> Result<bool, Unanswered> {
        loop {
            let changes = self.state.lock().take_changes();
            let is_any = !(changes.0.is_empty() && changes.1.is_empty());
            self.state.lock().is_updating = is_any;
            if is_any {
                return self.exchange(session, sequence, &changes).await;
            }
            self.news.notified().await;
        }
    }

    async fn exchange(
        &self,
        session: (u64, u64),
        sequence: u64,
        changes: &Changes,
    ) -> Result<bool, Unanswered> {
        let waiting =
            changes.1.iter().map(|(number, database, request)| (*number, *database, request.encoded()));
        let (heard, leaving) = (self.state.lock().heard, changes.0.clone());
        let update = QueueUpdate { session, sequence, heard, leaving, waiting: waiting.collect() };
        let answer = self.outbound.ask(&Errand::Queue(update));
        let Ok(PieceReply::Applied { bytes, .. }) = answer.await else { return Err(Unanswered) };
        let Ok(news) = QueueNews::read(&mut &bytes[..]) else { return Ok(false) };
        let mut state = self.state.lock();
        news.resolved.iter().for_each(|(number, request)| state.resolve(*number, request));
        news.refused.iter().for_each(|number| state.waiting(*number).into_iter().for_each(Ticket::refuse));
        // An update and the poll may bring the same turn.
        for (nth, number) in (news.earlier..).zip(news.turns) {
            if nth >= state.heard {
                state.heard = nth + 1;
                state.waiting(number).into_iter().for_each(|ticket| ticket.take_turn(&self.outbound));
            }
        }
        changes.1.iter().for_each(|(number, ..)| state.confirm(*number));
        Ok(true)
    }

    /// Asks a leader of version 5 whether there is something: about all tickets, then about new ones until it is time to ask again.
    async fn ask_about_each(&self) {
        let until = Instant::now() + RECHECK;
        loop {
            let mut asked = Vec::new();
            while !self.state.lock().changed.is_empty() {
                let waiting = self.state.lock().take_changes().1;
                asked.extend(waiting.into_iter().map(|(number, database, request)| {
                    (
                        number,
                        self.outbound.ask(&Errand::Wake {
                            database,
                            waits: false,
                            request: request.encoded(),
                        }),
                    )
                }));
            }
            for (number, answer) in asked {
                let answer = answer.await;
                let mut state = self.state.lock();
                let Ok(PieceReply::Applied { index: finds, bytes, .. }) = answer else {
                    state.waiting(number).into_iter().for_each(Ticket::refuse);
                    continue;
                };
                state.resolve(number, &bytes);
                match state.waiting(number).filter(|_| finds > 0) {
                    Some(ticket) => ticket.take_turn(&self.outbound),
                    None => state.confirm(number),
                }
            }
            if timeout_at(until, self.news.notified()).await.is_err() || Instant::now() >= until {
                return;
            }
        }
    }
}
