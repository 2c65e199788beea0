//! One publisher awaits each reply before it sends the next message, over a pool whose connections end at different nodes,
//! as the subscribers' do. For as long as a subscriber's connection is open, it hears every acknowledged message once, up to
//! the last. The standalone ports keep the order of all messages, a cluster's ports that of each node's. Only what was
//! published at a node that has failed or is starting may be missing or late.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Instant;

use futures::future::join_all;
use tokio::time::timeout;

use crate::matrix::link::{Link, Outcome, elements};
use crate::matrix::scene::{Case, GLANCE, HANG, Scene, number};
use crate::matrix::setup::Way;

/// Connections of the publisher, and subscribers.
const POOL: usize = 3;
/// Messages that follow each other without a pause.
const VOLLEY: u64 = 3;

/// A message, by its number.
#[derive(Clone, Copy)]
struct Sent {
    at: Instant,
    /// The node that has acknowledged it, if that was ready.
    by: Option<usize>,
    is_refused: bool,
    is_after_recovery: bool,
}

/// What a subscriber may expect of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// It may be missing or late.
    No,
    /// It arrives in order with the others that this node has acknowledged.
    From(usize),
    /// It arrives in order with those of all nodes.
    InOrder,
}

impl Sent {
    /// For a subscriber at the node `at`.
    fn due(&self, scene: &Scene, at: usize) -> Due {
        let Some(by) = self.by else { return Due::No };
        // A single node has nothing to pass on, and its subscribers end with it.
        let has_failed = scene.has_failed(by) && !scene.setup.way.is_single();
        // Publishers do not wait for a node that has been silent, nor for any at a cluster's port.
        let was_silent = scene.setup.event.is_partition() && scene.has_failed(at);
        if has_failed && !self.is_after_recovery {
            Due::No
        } else if has_failed || was_silent || scene.setup.way == Way::Cluster {
            Due::From(by)
        } else {
            Due::InOrder
        }
    }
}

/// One connection of a subscriber.
struct Subscription {
    node: usize,
    /// The first message that was sent after SUBSCRIBE was answered.
    first: usize,
    heard: Vec<usize>,
    is_open: bool,
}

impl Subscription {
    fn judge(&self, scene: &Scene, sent: &[Sent]) -> Result<(), String> {
        let due: Vec<Due> = sent.iter().map(|sent| sent.due(scene, self.node)).collect();
        judge(&due, self.first, &self.heard, self.is_open)
    }
}

pub async fn run(case: Case) {
    let (channel, sent, ended) = (case.scene.tagged(0, "news"), RefCell::new(Vec::new()), Cell::new(None));
    let subscribers = join_all((0..POOL).map(|offset| subscribe(&case, offset, &channel, &sent, &ended)));
    let publisher = async {
        publish(&case, &channel, &sent).await;
        ended.set(Some(Instant::now()));
    };
    let ((), subscriptions) = tokio::join!(publisher, subscribers);
    let sent = sent.borrow();
    for subscription in subscriptions.iter().flatten() {
        let subject = format!("a subscriber at node {}", subscription.node + 1);
        case.check(&subject, subscription.judge(&case.scene, &sent));
        if let Some(message) = subscription.heard.iter().find(|message| sent[**message].is_refused) {
            case.fail(format!("message {message} was delivered, although it was refused or not answered"));
        }
    }
}

async fn publish(case: &Case, channel: &str, sent: &RefCell<Vec<Sent>>) {
    let mut pool: Vec<Link> = (0..POOL).map(|offset| Link::new(case).elsewhere(offset).keyless()).collect();
    for message in (0..).take_while(|_| case.goes_on()) {
        let link = &mut pool[message as usize % POOL];
        let (index, starting) = (message as usize, case.scene.starting.borrow().clone());
        let is_after_recovery = case.scene.has_recovered.get();
        sent.borrow_mut().push(Sent { at: Instant::now(), by: None, is_refused: false, is_after_recovery });
        // Large messages are few, or a subscriber that the machine holds up would exceed its output buffer's limit.
        let lane = usize::from(message % VOLLEY != 0);
        let outcome = link.call(channel, &["PUBLISH", channel, &case.scene.value(lane, message)]).await;
        let is_ready = !(&starting | &case.scene.starting.borrow()).contains(&link.node());
        sent.borrow_mut()[index].by =
            (matches!(outcome, Outcome::Done(_)) && is_ready).then_some(link.node());
        sent.borrow_mut()[index].is_refused = outcome == Outcome::Refused;
        if lane == 0 {
            case.scene.think(0).await;
        }
    }
}

/// Gives each of its connections. `ended` tells when the publisher has sent its last message.
async fn subscribe(
    case: &Case,
    offset: usize,
    channel: &str,
    sent: &RefCell<Vec<Sent>>,
    ended: &Cell<Option<Instant>>,
) -> Vec<Subscription> {
    let pulse = case.pulse(format!("subscriber {offset}"));
    let (mut link, mut subscriptions) = (Link::new(case).elsewhere(offset).keyless().standing(), Vec::new());
    // The last messages may still be on their way, or the notice that closes those who have missed some.
    let is_done = |subscription: &Subscription| {
        let is_content = || subscription.judge(&case.scene, &sent.borrow()).is_ok();
        ended.get().is_some_and(|ended| ended.elapsed() > HANG || is_content())
    };
    while case.goes_on() && link.insist(channel, &["SUBSCRIBE", channel]).await.is_some() {
        let first = sent.borrow().len();
        let mut subscription = Subscription { node: link.node(), first, heard: Vec::new(), is_open: true };
        while !is_done(&subscription) {
            // Its peers may not reach a starting node yet.
            if case.scene.starting.borrow().contains(&link.node()) {
                subscription.first = sent.borrow().len();
            }
            let Ok(frame) = timeout(GLANCE, link.listen()).await else { continue };
            let Some(frame) = frame else {
                subscription.is_open = false;
                break;
            };
            let message = elements(&frame).get(2).and_then(|message| number(message.as_bytes()?));
            match message.and_then(|message| Some((message as usize, *sent.borrow().get(message as usize)?)))
            {
                Some((message, sent)) => {
                    pulse.beat(sent.at);
                    subscription.heard.push(message);
                }
                None => case.fail("a subscriber hears what nobody has published"),
            }
        }
        subscriptions.push(subscription);
    }
    subscriptions
}

/// Judges what one connection has heard. One that was closed may lack the last messages of each order.
fn judge(due: &[Due], first: usize, heard: &[usize], is_open: bool) -> Result<(), String> {
    let distinct: BTreeSet<usize> = heard.iter().copied().collect();
    if distinct.len() < heard.len() {
        return Err(format!("heard {} messages twice", heard.len() - distinct.len()));
    }
    for order in due.iter().filter(|due| **due != Due::No).collect::<BTreeSet<_>>() {
        let belongs = |message: &usize| *message >= first && due[*message] == *order;
        let heard: Vec<usize> = heard.iter().copied().filter(belongs).collect();
        let end = if is_open { due.len() } else { heard.iter().copied().max().unwrap_or(first) };
        let missed: Vec<usize> =
            (first..end).filter(|message| belongs(message) && !distinct.contains(message)).collect();
        if let Some(one) = missed.first() {
            return Err(format!("missed {} messages from {one} on, and stayed connected", missed.len()));
        }
        let overtaken = heard.windows(2).filter(|pair| pair[0] > pair[1]).count();
        if overtaken > 0 {
            return Err(format!("{overtaken} of {} messages were overtaken by later ones", heard.len()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUE: [Due; 5] = [Due::InOrder, Due::InOrder, Due::No, Due::InOrder, Due::InOrder];

    #[test]
    fn only_messages_that_are_not_due_may_be_missing_or_late() {
        for heard in [&[1, 2, 3, 4][..], &[0, 1, 3], &[1, 3, 2], &[]] {
            assert_eq!(judge(&DUE, 1, heard, false), Ok(()));
        }
        assert!(judge(&DUE, 1, &[1, 4], false).unwrap_err().contains("missed 1"));
        assert!(judge(&DUE, 1, &[1, 4, 3], false).unwrap_err().contains("overtaken"));
        assert!(judge(&DUE, 1, &[1, 2, 2], false).unwrap_err().contains("twice"));
    }

    #[test]
    fn an_open_connection_hears_the_last_message() {
        assert_eq!(judge(&DUE, 1, &[1, 3, 4], true), Ok(()));
        assert!(judge(&DUE, 1, &[1, 3], true).unwrap_err().contains("missed 1 messages from 4"));
        assert!(judge(&DUE, 1, &[], true).unwrap_err().contains("missed 3"));
    }

    #[test]
    fn messages_of_different_nodes_may_overtake_each_other_where_no_publisher_waits() {
        let due = [0, 1, 0, 1].map(Due::From);
        assert_eq!(judge(&due, 0, &[1, 3, 0, 2], true), Ok(()));
        assert_eq!(judge(&due, 0, &[1, 3], false), Ok(()));
        assert!(judge(&due, 0, &[1, 3], true).unwrap_err().contains("missed 2"));
        assert!(judge(&due, 0, &[0, 3], false).unwrap_err().contains("missed 1"));
        assert!(judge(&due, 0, &[2, 0, 1, 3], true).unwrap_err().contains("overtaken"));
    }
}
