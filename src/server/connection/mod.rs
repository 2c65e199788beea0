//! One connection: bytes in, requests through [`dispatch`](crate::server::dispatch), bytes out.
//!
//! A *turn* is what one wake-up does, without waiting: write what is left, take what has arrived, execute all whole
//! requests in it, write the replies with one call. Idle connections hold no buffers: a turn reads into and replies
//! from its thread's scratch buffers, and only a rest (half a request, a full socket) is kept. What a request has to
//! wait for is a [`Pending`]; the requests behind it wait in the input.
//!
//! While a client's socket takes no replies, nothing more of it is executed. Its requests are still read, since many
//! clients write a whole pipeline before they read. It is closed beyond `client-query-buffer-limit` or
//! `client-output-buffer-limit`, or after [`STALL_LIMIT`].

pub(crate) mod batch;
mod closed;
mod closing;
mod delay;
pub(crate) mod handshakes;
mod held_pushes;
pub(crate) mod input;
mod limits;
pub mod listener;
mod refused;
mod renaming;
mod sending;
mod serving;
pub mod socket;
pub mod unix;

use std::cell::RefCell;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;

use slotcast_base::time::Alarm;
use slotcast_keyspace::parking::QueueHead;
use slotcast_session::Session;
use slotcast_session::shared::holdings::Holdings;
use slotcast_topology::view::View;
use slotcast_tracking::backlog::Form;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Reply;
use slotcast_wire::request::RequestParser;
use tokio::io::ReadBuf;
use tokio::task::yield_now;
use tokio::time::Sleep;
use tracing::debug;

use crate::server::connection::batch::Batch;
use crate::server::connection::delay::Delay;
use crate::server::connection::input::Input;
use crate::server::connection::renaming::Renaming;
use crate::server::connection::socket::Socket;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::piece::first_request;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::step::Task;
use crate::server::drain::Serving;
use crate::server::push::feeding::Feeding;
use crate::server::push::outbox::Outbox;
use crate::server::recorder::Recorded;
use crate::server::wait::confirmed::Confirmed;
use crate::server::wait::pending::{Awaited, Deadlines, Pending};
use crate::server::wait::written::Written;
use crate::server::{Server, rewriting};

/// Bytes read at once.
const READ_BYTES: usize = 64 << 10;
/// Reply bytes after which a turn writes before it executes more.
const WRITE_BYTES: usize = 256 << 10;
/// A client that takes none of its unsent replies for so long is closed, unless it is still writing its pipeline.
pub const STALL_LIMIT: Duration = Duration::from_secs(60);
/// Bytes that such a client has to send in that time. A subscriber that only pings is not writing a pipeline.
const PIPELINE_PROGRESS: usize = 1 << 20;
/// A scratch buffer that has grown beyond this is given back.
const KEEP_BYTES: usize = 1 << 20;

/// A thread's buffers, used by one turn at a time.
struct Scratch {
    input: Box<[u8]>,
    output: Vec<u8>,
    batch: Batch,
}

thread_local! {
    static SCRATCH: RefCell<Scratch> = RefCell::new(Scratch {
        input: vec![0; READ_BYTES].into(),
        output: Vec::with_capacity(WRITE_BYTES),
        batch: Batch::default(),
    });
}

/// See the module's documentation.
pub(crate) struct Connection {
    pub(super) server: Arc<Server>,
    pub(super) socket: Socket,
    pub(super) session: Session,
    pub(super) outbox: Arc<Outbox>,
    pub(super) parser: RequestParser,
    /// Its stream of invalidations, if it has subscribed.
    pub(super) feeding: Option<Box<Feeding>>,
    /// Received, not yet executed.
    pub(super) input: Input,
    /// What comes before that, if requests are rewritten.
    renaming: Option<Box<Renaming>>,
    /// To be sent, from `sent` on.
    pub(super) output: Vec<u8>,
    pub(super) sent: usize,
    /// While its socket takes nothing: ends when its requests are to be read ahead.
    stall: Option<Pin<Box<Sleep>>>,
    /// What the others know of its memory.
    holdings: Holdings,
    /// There may be whole requests in `input`.
    pub(super) runnable: bool,
    pub(super) closing: bool,
    /// A run with writes has just been answered, and the connection has not been idle since.
    pub(super) follows_write: bool,
    /// Whatever it still sends is ignored: its bytes are no request, its requests are dropped, or the node stops.
    refused: bool,
    /// Its client has closed it, or has been told to drop its cache.
    knows_of_close: bool,
    pub(super) delay: Delay,
    /// What undoes the pops of a run that was answered late, to a client that may have closed; each with its database.
    late_pops: Vec<(u32, OwnedArgs)>,
    /// Pushes are queued, and are to leave in the next turn.
    pub(super) gathering: bool,
    /// A wait to be taken up again, when the pushes that have interrupted it are sent.
    pub(super) interrupted: Option<Pending>,
    /// The shards that the requests in `input` may read without a lease.
    pub(super) confirmed: Confirmed,
    /// From the end of a wait for a lock until the request is dispatched again.
    pub(super) queue_head: Option<Box<QueueHead>>,
    /// Until when the request at hand may wait.
    pub(super) deadlines: Deadlines,
    /// What has been recorded of it.
    pub(super) recorded: Recorded,
    /// `None`: it has answered all that it had begun when the node was to stop.
    serving: Option<Serving>,
    /// Ends the wait for the log.
    pub(super) alarm: Alarm,
    /// What the request that waits was routed by.
    pub(super) routed_by: Option<Arc<View>>,
    /// The routes under which a request of this pipeline has waited for a leader in vain. Those behind it do not wait again.
    pub(super) waited_in_vain: Option<Arc<View>>,
    /// For WAIT.
    pub(super) written: Written,
}

/// What a turn ends with.
enum TurnEnd {
    Wait(Pending),
    /// Its replies are kept until other nodes have had their say in them. Until then its client expects pushes in this form.
    Amend(Form),
    /// Its requests [may be too old](closed).
    Held,
    Close,
}

/// Why a turn stopped executing.
enum Halt {
    /// No whole request is left.
    Starved,
    /// Enough replies to write first.
    Full,
    Held,
    Close,
    Wait(Pending),
}

impl Halt {
    fn keeps_confirmations(&self) -> bool {
        matches!(self, Halt::Wait(Pending { awaited: Awaited::Obstacle(obstacle), .. }) if obstacle.keeps_confirmations())
    }
}

impl Connection {
    /// A connection that was just accepted.
    pub fn new(server: Arc<Server>, socket: Socket, session: Session) -> Self {
        let outbox = Arc::new(Outbox::new(session.client.clone()));
        server.publisher.connect(session.client.id, outbox.clone());
        session.make_known(&server.context);
        Self {
            renaming: rewriting::is_needed(&server.context).then(Box::default),
            serving: Some(server.drain.serve()),
            recorded: Recorded::default(),
            server,
            socket,
            session,
            outbox,
            feeding: None,
            parser: RequestParser::default(),
            input: Input::default(),
            output: Vec::new(),
            sent: 0,
            stall: None,
            holdings: Holdings::default(),
            runnable: false,
            closing: false,
            follows_write: false,
            refused: false,
            knows_of_close: false,
            delay: Delay::default(),
            late_pops: Vec::new(),
            gathering: false,
            interrupted: None,
            confirmed: Confirmed::default(),
            queue_head: None,
            deadlines: Deadlines::default(),
            alarm: Alarm::default(),
            routed_by: None,
            waited_in_vain: None,
            written: Written::default(),
        }
    }

    /// Serves it until it closes.
    pub async fn run(mut self) {
        loop {
            let end = match std::future::poll_fn(|task| self.poll_turn(task)).await {
                Ok(TurnEnd::Close) => break,
                Ok(end) => end,
                Err(error) => {
                    debug!(client = self.session.client.id, %error, "connection ends");
                    break;
                }
            };
            let mut held = None;
            if self.has_bounded_cache() {
                self.socket = self.socket.shared();
                held = self.watch_pushes(&end);
            }
            {
                let mut watch = held.as_mut().map(|held| Box::pin(held.keep_fresh()));
                let mut wait = pin!(self.wait_behind(end));
                std::future::poll_fn(|task| {
                    let waited = wait.as_mut().poll(task);
                    if let (Poll::Pending, Some(watch)) = (waited, &mut watch) {
                        let _ = watch.as_mut().poll(task);
                    }
                    waited
                })
                .await;
            }
            if let Some(held) = held.filter(|held| !held.unsent.is_empty()) {
                self.output.splice(..0, held.unsent);
            }
        }
        self.socket = self.socket.unshared();
        if let Some(Awaited::Task(Task::Queue(mut place))) =
            self.interrupted.take().map(|pending| pending.awaited)
        {
            self.leave_queue(&mut place).await;
        }
        Box::pin(self.return_elements()).await;
        if self.refused {
            self.hear_out().await;
        }
        self.server.farewell(&mut self.session);
        self.socket.close();
    }

    /// Waits for all that a turn has left open. In a cluster it sends nothing meanwhile.
    async fn wait_behind(&mut self, end: TurnEnd) {
        match end {
            TurnEnd::Wait(pending) => {
                if self.server.journal.is_on() {
                    Box::pin(self.send_journaled()).await;
                }
                self.delay.note_wait(&pending.awaited);
                let shows_writes = pending.may_show_writes();
                self.settle(pending).await;
                if shows_writes { self.note_any_write() } else { self.note_replies() }
            }
            TurnEnd::Held => Box::pin(self.wait_out_hold()).await,
            TurnEnd::Amend(_) | TurnEnd::Close => {}
        }
        if self.outbox.amendments.count() > 0 {
            Box::pin(self.amend()).await;
        }
    }

    fn poll_turn(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<TurnEnd>> {
        let mut turn = self.poll_requests(task);
        // A client that takes no replies must not hold up the queue behind it.
        self.queue_head = None;
        if turn.is_pending() && self.stall.as_mut().is_some_and(|stall| stall.as_mut().poll(task).is_ready())
        {
            turn = self.poll_read_ahead(task).map(|closing| closing.map(|()| TurnEnd::Close));
        }
        let pending = match &turn {
            Poll::Ready(Ok(TurnEnd::Wait(pending))) => Some(pending),
            _ => self.interrupted.as_ref(),
        };
        self.count_memory(pending.map_or(0, |pending| pending.awaited.memory()));
        turn
    }

    /// Takes requests in while their predecessors' replies wait. Ready: the connection is to close.
    #[cold]
    fn poll_read_ahead(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        // A client that has not logged in gets no memory this way.
        while self.session.login.is_authenticated() {
            let before = self.received();
            // It may have shut only its sending half, and read all replies later.
            if ready!(self.poll_take_in(task))? == 0 {
                break;
            }
            if self.received() / PIPELINE_PROGRESS > before / PIPELINE_PROGRESS {
                self.session.client.stalled_since.store(self.server.context.clock.now(), Relaxed);
            }
            if self.exceeds_input_limit() {
                return Poll::Ready(Ok(()));
            }
        }
        Poll::Pending
    }

    /// Reads requests for a later turn; how many bytes.
    fn poll_take_in(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let count = ready!(self.poll_read(task, scratch))?;
            if let Some(renaming) = &mut self.renaming {
                renaming.received.append(&scratch.input[..count], 0);
                renaming.is_due |= count > 0;
            } else {
                self.input.append(&scratch.input[..count], 0);
            }
            self.runnable |= count > 0;
            Poll::Ready(Ok(count))
        })
    }

    /// Reads into the scratch buffer; how many bytes.
    #[inline]
    fn poll_read(&mut self, task: &mut TaskContext<'_>, scratch: &mut Scratch) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(&mut scratch.input);
        ready!(self.socket.poll_read(task, &mut buffer))?;
        self.server.context.metrics.input_bytes.add(buffer.filled().len() as u64);
        // Who had to ask a leader last time probably has to again. Its answer does not cover these requests.
        scratch.batch.probes = !self.confirmed.is_empty() && !self.follows_write;
        self.confirmed.clear();
        Poll::Ready(Ok(buffer.filled().len()))
    }

    /// Bytes that were received and not yet executed.
    fn received(&self) -> usize {
        self.input.len() + self.renaming.as_ref().map_or(0, |renaming| renaming.received.len())
    }

    fn poll_requests(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<TurnEnd>> {
        SCRATCH.with_borrow_mut(|scratch| {
            loop {
                self.session.client.register(task.waker());
                self.session.renew_rights(&self.server.context);
                if self.session.client.is_killed() {
                    // What is answered already leaves if the socket takes it: it may be about this.
                    if self.is_journal_working() {
                        ready!(self.poll_journal(task));
                    }
                    self.invalidate_cache();
                    let _ = self.poll_flush(task)?;
                    return Poll::Ready(Ok(TurnEnd::Close));
                }
                // What cannot be sent yet stays in the outbox, which is bounded.
                ready!(self.poll_flush(task))?;
                let may_push = !self.holds_pushes() && !self.sends_backup();
                if may_push
                    && !self.gathers(task)
                    && self.outbox.drain(self.session.push_form(), &mut self.output)
                {
                    if let Some(Pending { awaited: Awaited::Task(Task::Queue(place)), .. }) =
                        &mut self.interrupted
                    {
                        place.has_let_pushes_pass = true;
                    }
                    self.note_any_write();
                    ready!(self.poll_flush(task))?;
                }
                if self.closing {
                    self.invalidate_cache();
                    ready!(self.poll_flush(task))?;
                    return Poll::Ready(Ok(TurnEnd::Close));
                }
                if may_push {
                    self.poll_feed(task);
                    if !self.output.is_empty() {
                        self.note_any_write();
                    }
                }
                ready!(self.poll_flush(task))?;
                if let Some(pending) = self.interrupted.take() {
                    return Poll::Ready(Ok(TurnEnd::Wait(pending)));
                }
                if (self.server.drains(&self.session.client) || self.serving.is_none())
                    && ready!(self.poll_drained(task))?
                {
                    // A single node goes on if it cannot save its keys, so its idle clients stay until it has.
                    self.refused = self.server.context.cluster.is_some() || self.serving.is_some();
                    return if self.refused { Poll::Ready(Ok(TurnEnd::Close)) } else { Poll::Pending };
                }
                self.session.journaled.is_writing = false;
                let form = self.session.push_form();
                let halt = match std::mem::take(&mut self.runnable) {
                    true => self.serve_kept(scratch),
                    false if self.renaming.as_ref().is_some_and(|renaming| renaming.is_due) => {
                        self.serve_renamed(scratch)
                    }
                    false => ready!(self.poll_receive(task, scratch))?,
                };
                if matches!(halt, Halt::Starved) {
                    ready!(self.poll_batch_replies(task, &mut scratch.output));
                }
                if let Some(turn) = self.end_turn(task, halt, form, scratch)? {
                    return Poll::Ready(Ok(turn));
                }
            }
        })
    }

    /// Sends what a turn has answered, and the pushes behind it. `None`: there is nothing to wait for yet.
    #[inline]
    fn end_turn(
        &mut self,
        task: &mut TaskContext<'_>,
        halt: Halt,
        form_before: Form,
        scratch: &mut Scratch,
    ) -> io::Result<Option<TurnEnd>> {
        let has_begun = matches!(&halt, Halt::Wait(pending) if pending.awaited.conduct().has_begun);
        // A blocking read may have its answer already, and another thread may have changed its key since.
        let may_have_read = self.session.tracking.on
            && matches!(halt, Halt::Wait(Pending { awaited: Awaited::Task(Task::Queue(_)), .. }));
        // What a script of a run that has begun has published by now is waited for behind that run.
        let is_amended = !has_begun && self.outbox.amendments.count() > 0;
        // In an output that waits for its amendments, invalidations would be out of the sight of `HeldPushes`.
        let would_hide = is_amended && self.has_bounded_cache();
        if !self.holds_pushes()
            && !would_hide
            && !has_begun
            && !may_have_read
            && self.outbox.drain(self.session.push_form(), &mut scratch.output)
        {
            self.note_any_write();
        }
        self.note_replies();
        if is_amended {
            // The output is empty, so the replies keep their places.
            self.output.append(&mut scratch.output);
            scratch.output.shrink_to(KEEP_BYTES);
        }
        self.send(task, scratch)?;
        match halt {
            Halt::Starved => {}
            Halt::Full => self.runnable = true,
            Halt::Held => {
                self.runnable = true;
                return Ok(Some(TurnEnd::Held));
            }
            Halt::Close => self.closing = true,
            // It may wait for ever, so the replies before it leave first.
            Halt::Wait(pending)
                if is_amended || !self.output.is_empty() && pending.awaited.conduct().is_blocked =>
            {
                self.interrupted = Some(pending);
            }
            Halt::Wait(pending) => return Ok(Some(TurnEnd::Wait(pending))),
        }
        Ok(is_amended.then_some(TurnEnd::Amend(form_before)))
    }

    /// Whether anything has arrived behind the first unanswered request.
    pub(super) fn is_pipelining(&self) -> bool {
        first_request(&self.input).1 < self.received() || self.socket.has_unread()
    }

    /// Whether replies wait for their turn that a push might invalidate.
    pub(super) fn holds_pushes(&self) -> bool {
        self.input.has_replies() && self.session.tracking.on
    }

    /// Whether pushes that are queued wait until the thread has looked at its sockets once more, which is at once if it
    /// has nothing else to do: while others write, what they change in two rounds leaves in one write.
    fn gathers(&mut self, task: &mut TaskContext<'_>) -> bool {
        let is_idle = !self.runnable && self.interrupted.is_none();
        self.gathering = !self.gathering && is_idle && self.outbox.is_waiting();
        if self.gathering {
            let _ = pin!(yield_now()).poll(task);
        }
        self.gathering
    }

    /// Takes what is new of the stream of invalidations, now that everything before it is sent.
    fn poll_feed(&mut self, task: &mut TaskContext<'_>) {
        match &mut self.session.following {
            Some(following) => {
                let feeding = self.feeding.get_or_insert_default();
                feeding.poll(following, &self.server, task, &mut self.output);
            }
            None => self.feeding = None,
        }
    }

    /// Takes what has arrived and executes what is whole.
    fn poll_receive(&mut self, task: &mut TaskContext<'_>, scratch: &mut Scratch) -> Poll<io::Result<Halt>> {
        let Poll::Ready(count) = self.poll_read(task, scratch)? else {
            self.delay.end();
            self.follows_write = false;
            // A pipeline may take many reads. It is over when nothing more comes, and no part of a request is left.
            if self.waited_in_vain.is_some() && self.received() == 0 && !self.socket.has_unread() {
                self.waited_in_vain = None;
            }
            return Poll::Pending;
        };
        if count == 0 {
            self.knows_of_close = true;
            return Poll::Ready(Ok(Halt::Close));
        }
        // What a change has queued that was acknowledged before this was sent goes before the answer.
        if self.gathering && self.outbox.drain(self.session.push_form(), &mut scratch.output) {
            self.note_any_write();
        }
        // CONFIG SET can call for it at any time, but it begins only between requests.
        if self.renaming.is_none() && self.input.is_empty() && rewriting::is_needed(&self.server.context) {
            self.renaming = Some(Box::default());
        }
        if let Some(renaming) = &mut self.renaming {
            renaming.receive(&scratch.input[..count]);
            return Poll::Ready(Ok(self.serve_renamed(scratch)));
        }
        if !self.input.is_empty() {
            self.input.append(&scratch.input[..count], self.parser.known());
            return Poll::Ready(Ok(self.serve_kept(scratch)));
        }
        let (input, out) = (&scratch.input[..count], &mut scratch.output);
        let (consumed, halt) = self.serve(input, None, out, &mut scratch.batch);
        self.input.append(&input[consumed..], self.parser.known());
        Poll::Ready(Ok(halt))
    }

    /// Executes what is whole of what was received, at a node that rewrites requests.
    #[cold]
    fn serve_renamed(&mut self, scratch: &mut Scratch) -> Halt {
        let limits = self.limits();
        if let Some(renaming) = &mut self.renaming
            && let Err(error) = renaming.pass_on(&self.server.context, &limits, &mut self.input)
        {
            Reply::new(&mut scratch.output, self.session.proto).error(&format!("ERR {error}"));
            self.refused = true;
            return Halt::Close;
        }
        self.serve_kept(scratch)
    }

    /// Executes what is whole of the kept input, and keeps the replies; what has to be waited for then.
    pub(super) fn serve_unsent(&mut self) -> Option<Pending> {
        let halt = SCRATCH.with_borrow_mut(|scratch| {
            let halt = self.serve_kept(scratch);
            self.output.append(&mut scratch.output);
            halt
        });
        self.closing |= matches!(halt, Halt::Close);
        if let Halt::Wait(pending) = halt { Some(pending) } else { None }
    }

    /// Sends a turn's replies and the pushes behind them; keeps what the socket does not take. Nothing stays behind
    /// for the next connection of this thread, whatever becomes of this one.
    fn send(&mut self, task: &mut TaskContext<'_>, scratch: &mut Scratch) -> io::Result<()> {
        if scratch.output.is_empty() {
            return Ok(());
        }
        let sent = self.send_or_keep(task, &scratch.output);
        scratch.output.clear();
        if scratch.output.capacity() > KEEP_BYTES {
            scratch.output = Vec::with_capacity(WRITE_BYTES);
        }
        sent
    }

    /// Runs `f` with a dispatcher that writes behind what is to be sent.
    pub(super) fn dispatching<R>(&mut self, f: impl FnOnce(&mut Dispatch<'_>) -> R) -> R {
        let Self { server, session, outbox, output, confirmed, routed_by, recorded, .. } = self;
        let (shards, stand_ins) =
            (server.shards.load(), session.port.standalone.then(|| server.stand_ins.load()));
        let stand_ins = stand_ins.as_deref().map(Arc::as_ref);
        let client = Requester { session, outbox, out: output };
        let mut dispatch = Dispatch::new(server, client, &shards, stand_ins, std::mem::take(confirmed));
        *routed_by = dispatch.turn.view.clone();
        dispatch.resume(*recorded, self.queue_head.take());
        let result = f(&mut dispatch);
        *recorded = dispatch.recorder().recorded;
        result
    }
}
