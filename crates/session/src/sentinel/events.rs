//! The events that a Redis Sentinel publishes, derived from two states of the deployment.

use crate::sentinel::deployment::{Deployment, Instance};

/// A channel and a message.
type Event = (&'static str, String);

/// What a subscriber is told when `before` becomes `now`.
pub fn between(before: &Deployment, now: &Deployment) -> Vec<Event> {
    let mut events = of_master(before, now);
    let master = format!("@ {} {} {}", now.name, now.master.host, now.master.port);
    // After a switch Redis announces every replica anew, under its new master.
    let known_replicas = if has_switched(before, now) { &[][..] } else { &before.replicas };
    for replica in &now.replicas {
        let text = format!("slave {} {} {} {master}", replica.address(), replica.host, replica.port);
        events.extend(changes(replica, known_replicas, "+slave").map(|channel| (channel, text.clone())));
    }
    // Redis follows a switch with news of the old master as a replica, and node-redis notices a switch only by that.
    if has_switched(before, now) && now.replicas.is_empty() {
        let old = &before.master;
        events.push(("+sdown", format!("slave {} {} {} {master}", old.address(), old.host, old.port)));
    }
    for sentinel in &now.sentinels {
        let text = format!("sentinel {} {} {} {master}", sentinel.node, sentinel.host, sentinel.port);
        events
            .extend(changes(sentinel, &before.sentinels, "+sentinel").map(|channel| (channel, text.clone())));
    }
    events
}

fn has_switched(before: &Deployment, now: &Deployment) -> bool {
    before.master.address() != now.master.address()
}

fn of_master(before: &Deployment, now: &Deployment) -> Vec<Event> {
    let describe = |master: &Instance| format!("master {} {} {}", now.name, master.host, master.port);
    let old = &before.master;
    let new = &now.master;
    let mut events = Vec::new();
    let mut was_down = old.is_down();
    if has_switched(before, now) {
        if !was_down && !new.is_down() && now.view.unreachable.contains(&old.node) {
            events.push(("+sdown", describe(old)));
            events.push((
                "+odown",
                format!("{} #quorum {}/{}", describe(old), now.usable_sentinels(), now.quorum),
            ));
        }
        events.push((
            "+switch-master",
            format!("{} {} {} {} {}", now.name, old.host, old.port, new.host, new.port),
        ));
        was_down = false;
    }
    events.extend(transition(was_down, new.is_down()).map(|channel| (channel, describe(new))));
    events
}

/// The channels that tell of a replica or a Sentinel. `arrival` is the one for an instance that was not `known`.
fn changes(
    instance: &Instance,
    known: &[Instance],
    arrival: &'static str,
) -> impl Iterator<Item = &'static str> {
    let before = known.iter().find(|other| other.port == instance.port && other.host == instance.host);
    let was_down = before.is_some_and(|before| before.is_down());
    before.is_none().then_some(arrival).into_iter().chain(transition(was_down, instance.is_down()))
}

fn transition(was_down: bool, is_down: bool) -> Option<&'static str> {
    (was_down != is_down).then_some(if is_down { "+sdown" } else { "-sdown" })
}
