//! Takes a master's invalidation messages as they come, on a thread of its own.
//!
//! Unread messages count against the master's `maxmemory`, so they must not pile up there while the tool waits for its target.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use redis_protocol::resp2::types::OwnedFrame;
use slotcast_wire::args::OwnedArgs;

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::reply::{bytes, elements};
use crate::client::server_error::ServerError;
use crate::follow::keys::changes::Changes;

/// The sockets' buffers hold the messages of so long.
const READ_PERIOD: Duration = Duration::from_millis(50);

/// Where the subscribers of all masters note their changes, so that one limit holds for all.
pub type Inbox = Arc<Mutex<Changes>>;

/// A connection that has subscribed to invalidations. Its thread ends when it is dropped.
pub struct Subscriber {
    /// A failure replaces the connection, since messages are missed from then on.
    node: Mutex<Result<Connection, ServerError>>,
    inbox: Inbox,
}

impl Subscriber {
    /// Starts the thread.
    pub fn start(node: Connection, inbox: Inbox) -> Result<Arc<Self>, Failure> {
        let subscriber = Arc::new(Self { node: Mutex::new(Ok(node)), inbox });
        let weak = Arc::downgrade(&subscriber);
        match thread::Builder::new().spawn(move || keep_reading(&weak)) {
            Ok(_) => Ok(subscriber),
            Err(error) => Err(Failure::passing(format!("a thread cannot be started: {error}"))),
        }
    }

    /// Notes all that the master has broadcast so far.
    pub fn catch_up(&self) -> Result<(), ServerError> {
        let mut node = self.node.lock();
        let read = self.read_to_pong(node.as_mut().map_err(|why| why.clone())?);
        if let Err(why) = &read {
            *node = Err(why.clone());
        }
        read
    }

    /// A master without messages is spared the PING.
    fn is_idle(&self) -> bool {
        self.node.lock().as_mut().is_ok_and(Connection::is_idle)
    }

    fn read_to_pong(&self, node: &mut Connection) -> Result<(), ServerError> {
        node.send(OwnedArgs::from_iter(["PING"]).encoded())?;
        loop {
            let message = node.result()?;
            let mut inbox = self.inbox.lock();
            match elements(&message) {
                [kind, _] if bytes(kind) == b"pong" => return Ok(()),
                [_, _, OwnedFrame::Array(names)] => {
                    for name in names {
                        inbox.note(bytes(name));
                    }
                }
                _ => inbox.note_everything("the source was flushed"),
            }
        }
    }
}

fn keep_reading(subscriber: &Weak<Subscriber>) {
    while subscriber.upgrade().is_some_and(|subscriber| subscriber.is_idle() || subscriber.catch_up().is_ok())
    {
        thread::sleep(READ_PERIOD);
    }
}
