//! Transactions across shards are whole: every reading one finds the sum and each token once, and a transfer counts as its client was
//! told. At rest nothing stays held, even where acknowledged writes were lost.

use crate::invariants::health::PATIENCE;
use crate::transfers::Transfers;
use crate::world::World;

/// What the violations begin with.
pub const WORDS: &str = "transfers:";

/// Lets the clients work on until each kind of request across shards has been acknowledged. Mostly that is so already.
pub fn require_work(world: &mut World, transfers: &Transfers) {
    world.step_until(PATIENCE, |_| transfers.bank.lack().is_none());
    if let Some(lack) = transfers.bank.lack() {
        world.trace.violation(format!("{WORDS} {lack}"));
    }
}

/// Has each node write and read all accounts, at its first attempt; how much was done, in words.
pub fn check(world: &mut World, transfers: &Transfers, seed: u64) -> String {
    for node in 0..world.layout.nodes() {
        let mut teller = transfers.teller(world, node, seed);
        let closing = world.spawn(async move { teller.close_books().await });
        if world.wait_for(closing, PATIENCE) != Some(true) {
            world.trace.violation(format!(
                "{WORDS} keys stay held: node {node} does not write and read all accounts"
            ));
            break;
        }
    }
    report(world, transfers);
    transfers.bank.summary()
}

/// Passes on what the clients have found so far.
pub fn report(world: &World, transfers: &Transfers) {
    for violation in transfers.bank.take_violations() {
        world.trace.violation(format!("{WORDS} {violation}"));
    }
}
