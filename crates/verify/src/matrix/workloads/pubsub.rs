//! One publisher awaits each reply before it sends the next message, over a pool whose connections end at different
//! standalone ports. For as long as a subscriber's connection is open, it hears every acknowledged message once and in order.
//! Only what was published at a node that has failed or is starting may be missing or late.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Instant;

use futures::future::join_all;
use tokio::time::timeout;

use crate::matrix::link::{Link, Outcome, elements};
use crate::matrix::scene::{Case, GLANCE, number};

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
}

pub async fn run(case: Case) {
    let (channel, sent) = (case.scene.tagged(0, "news"), RefCell::new(Vec::new()));
    let subscribers = join_all((0..POOL).map(|offset| subscribe(&case, offset, &channel, &sent)));
    let ((), subscriptions) = tokio::join!(publish(&case, &channel, &sent), subscribers);
    let victims = case.scene.victims.borrow();
    let is_due = |sent: &Sent| sent.by.is_some_and(|by| !(case.scene.has_failure() && victims.contains(&by)));
    let sent = sent.borrow();
    let due: Vec<bool> = sent.iter().map(is_due).collect();
    for (first, heard) in subscriptions.iter().flatten() {
        case.check("a subscriber", judge(&due, *first, heard));
        if let Some(message) = heard.iter().find(|message| sent[**message].is_refused) {
            case.fail(format!("message {message} was delivered, although it was refused or not answered"));
        }
    }
}

async fn publish(case: &Case, channel: &str, sent: &RefCell<Vec<Sent>>) {
    let mut pool: Vec<Link> = (0..POOL).map(|offset| Link::new(case).elsewhere(offset)).collect();
    for message in (0..).take_while(|_| case.goes_on()) {
        let link = &mut pool[message as usize % POOL];
        let (index, starting) = (message as usize, case.scene.starting.get());
        sent.borrow_mut().push(Sent { at: Instant::now(), by: None, is_refused: false });
        // Large messages are few, or a subscriber that the machine holds up would exceed its output buffer's limit.
        let lane = usize::from(message % VOLLEY != 0);
        let outcome = link.call(channel, &["PUBLISH", channel, &case.scene.value(lane, message)]).await;
        let is_ready = ![starting, case.scene.starting.get()].contains(&Some(link.node()));
        sent.borrow_mut()[index].by =
            (matches!(outcome, Outcome::Done(_)) && is_ready).then_some(link.node());
        sent.borrow_mut()[index].is_refused = outcome == Outcome::Refused;
        if lane == 0 {
            case.scene.think(0).await;
        }
    }
}

/// Gives, for each of its connections, the first message that was sent after SUBSCRIBE was answered, and those it heard.
async fn subscribe(
    case: &Case,
    offset: usize,
    channel: &str,
    sent: &RefCell<Vec<Sent>>,
) -> Vec<(usize, Vec<usize>)> {
    let pulse = case.pulse(format!("subscriber {offset}"));
    let (mut link, mut subscriptions) = (Link::new(case).elsewhere(offset).standing(), Vec::new());
    while case.goes_on() && link.insist(channel, &["SUBSCRIBE", channel]).await.is_some() {
        let (mut first, mut heard) = (sent.borrow().len(), Vec::new());
        while case.goes_on() {
            // Its peers may not reach a starting node yet.
            if case.scene.starting.get() == Some(link.node()) {
                first = sent.borrow().len();
            }
            let Ok(frame) = timeout(GLANCE, link.listen()).await else { continue };
            let Some(frame) = frame else { break };
            let message = elements(&frame).get(2).and_then(|message| number(message.as_bytes()?));
            match message.and_then(|message| Some((message as usize, *sent.borrow().get(message as usize)?)))
            {
                Some((message, sent)) => {
                    pulse.beat(sent.at);
                    heard.push(message);
                }
                None => case.fail("a subscriber hears what nobody has published"),
            }
        }
        subscriptions.push((first, heard));
    }
    subscriptions
}

/// Judges what one connection has heard. `due` says of each message whether it had to arrive.
fn judge(due: &[bool], first: usize, heard: &[usize]) -> Result<(), String> {
    let distinct: BTreeSet<usize> = heard.iter().copied().collect();
    if distinct.len() < heard.len() {
        return Err(format!("heard {} messages twice", heard.len() - distinct.len()));
    }
    let heard: Vec<usize> =
        heard.iter().copied().filter(|message| *message >= first && due[*message]).collect();
    let Some(&last) = heard.iter().max() else { return Ok(()) };
    let overtaken = heard.windows(2).filter(|pair| pair[0] > pair[1]).count();
    let missed: Vec<usize> =
        (first..last).filter(|message| due[*message] && !distinct.contains(message)).collect();
    match (missed.first(), overtaken) {
        (None, 0) => Ok(()),
        (None, _) => Err(format!("{overtaken} of {} messages were overtaken by later ones", heard.len())),
        (Some(one), _) => {
            Err(format!("missed {} messages from {one} on, and stayed connected", missed.len()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_that_are_not_due_may_be_missing_or_late() {
        let due = [true, true, false, true, true];
        for heard in [&[1, 2, 3, 4][..], &[0, 1, 3], &[1, 3, 2], &[]] {
            assert_eq!(judge(&due, 1, heard), Ok(()));
        }
        assert!(judge(&due, 1, &[1, 4]).unwrap_err().contains("missed 1"));
        assert!(judge(&due, 1, &[1, 4, 3]).unwrap_err().contains("overtaken"));
        assert!(judge(&due, 1, &[1, 2, 2]).unwrap_err().contains("twice"));
    }
}
