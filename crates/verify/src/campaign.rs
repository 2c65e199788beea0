//! One fault after the other, each out of the seed, each followed by the cluster's recovery.

use std::ops::RangeInclusive;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::absence;
use crate::calm::Calm;
use crate::clock;
use crate::cluster::Cluster;
use crate::faults::{Fault, Kind};
use crate::node::Node;
use crate::probe::Probes;
use crate::transfers::Tellers;

/// After a fault is undone, all must be well within this.
pub const RECOVERY: Duration = Duration::from_secs(60);
/// While nodes are only far apart, no shard is without a write for longer: the clients' silence, and an election or two on
/// a busy machine.
const FAR_GAP: Duration = Duration::from_secs(6);
/// A second fault begins while the first lasts, so often.
const TWICE: f64 = 0.2;
/// Between a recovery and the next fault.
const REST: std::ops::Range<Duration> = Duration::from_millis(300)..Duration::from_millis(1_500);

/// At the beginning, and then so often,
const CALM_EVERY: Duration = Duration::from_secs(60);
/// nothing is done for so long, to see how it is while all is well.
const CALM: Duration = Duration::from_secs(8);

/// A fault that has been.
#[derive(Clone, Debug)]
pub struct Past {
    /// Its kind, or both kinds.
    pub name: String,
    /// Longest time without a write to a shard that the victims led; `None`: they led none, or were no nodes.
    pub gap: Option<Duration>,
}

/// What is done to whom, for how long, and who is told.
pub struct Campaign<'a> {
    /// The victims.
    pub cluster: &'a Cluster,
    /// Who sees when writes work.
    pub probes: &'a Probes,
    /// Kinds of faults.
    pub kinds: &'a [Kind],
    /// Told when all is well.
    pub calm: &'a Calm,
    /// If there are any, a fault begins while its victim coordinates a transfer that they have stalled.
    pub midway: Option<&'a Tellers>,
    /// How long, all in all.
    pub lasts: Duration,
}

impl Campaign<'_> {
    /// Does faults until the time is over; gives them, and why it had to end before if it had.
    pub async fn run(&self, seed: u64) -> (Vec<Past>, Option<String>) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut past, mut calm_at) = (Vec::new(), Duration::ZERO);
        // Each kind has its turn before any has a second one, so a long campaign leaves none out.
        let mut turns = Vec::new();
        self.calm.begins(self.cluster.pids());
        while self.time() < self.lasts {
            let rest = rng.random_range(REST);
            if self.time() >= calm_at || self.kinds.is_empty() {
                sleep(CALM).await;
                calm_at = self.time() + CALM_EVERY;
            }
            sleep(rest).await;
            if turns.is_empty() {
                turns = self.kinds.to_vec();
                turns.shuffle(&mut rng);
            }
            let Some(kind) = turns.pop() else { continue };
            match one(self, kind, &mut rng).await {
                Ok(fault) => past.push(fault),
                Err(why) => return (past, Some(why)),
            }
        }
        (past, None)
    }

    fn time(&self) -> Duration {
        Duration::from_nanos(clock::now())
    }
}

async fn one(campaign: &Campaign<'_>, kind: Kind, rng: &mut SmallRng) -> Result<Past, String> {
    let Campaign { cluster, probes, calm, .. } = campaign;
    let faults = draw(campaign, kind, rng);
    let delay = rng.random_range(Duration::ZERO..Duration::from_secs(1));
    let led = cluster.leads().await.unwrap_or_default();
    // Now, as a node may have another address afterwards.
    let led: Vec<_> = led.into_iter().map(|(slots, owner)| (slots, cluster.index(owner))).collect();
    let leads = |index: usize, slot: u16| {
        led.iter().any(|(slots, owner)| slots.contains(&slot) && *owner == Some(index))
    };
    calm.ends();
    let begin = clock::now();
    let stalled = stall(campaign, &led, faults[0].victim, rng).await;
    let second = async {
        // The first fault has begun by now.
        if let Some((leader, _)) = &stalled {
            leader.signal(Signal::SIGCONT);
        }
        match faults.get(1) {
            Some(fault) => {
                sleep(delay).await;
                fault.inflict(cluster).await
            }
            None => Ok(()),
        }
    };
    let (first, second) = tokio::join!(biased; faults[0].inflict(cluster), second);
    let told = faults.iter().map(Fault::to_string).collect::<Vec<_>>().join(" + ");
    let undone = clock::now();
    let settled = match first.and(second) {
        Ok(()) => cluster.settled(RECOVERY).await,
        Err(why) => Err(why),
    };
    let end = clock::now();
    if let Some((_, transfer)) = stalled {
        transfer.await.map_err(|error| error.to_string())?;
    }
    let gap = faults
        .iter()
        .filter(|fault| !fault.kind.hits_caches())
        .filter_map(|fault| {
            probes.gap(
                |slot| {
                    fault.kind.hits_all()
                        || matches!(fault.kind, Kind::Shards | Kind::OldDir)
                        || leads(fault.victim, slot)
                },
                begin,
                end,
            )
        })
        .max();
    let ms = |ns: u64| ns as f64 / 1e6;
    println!(
        "{:7.1} s  {told}: over at {:.1} s, in good health {:.0} ms later; {} ms without a write",
        ms(begin) / 1e3,
        ms(undone) / 1e3,
        ms(end - undone),
        gap.map_or("-".into(), |gap| gap.as_millis().to_string())
    );
    settled.map_err(|why| format!("{told}: {why}"))?;
    // A node that is very far away need not serve its own shard.
    let must_serve = |slot| kind == Kind::Far || kind == Kind::FarNode && !leads(faults[0].victim, slot);
    if let Some(gap) = probes.gap(must_serve, begin, undone).filter(|gap| *gap > FAR_GAP) {
        return Err(format!("{told}: a shard acknowledged no write for {} ms", gap.as_millis()));
    }
    calm.begins(cluster.pids());
    let name = faults.iter().map(|fault| fault.kind.name()).collect::<Vec<_>>().join("+");
    Ok(Past { name, gap })
}

/// With [`Campaign::midway`], stalls a transfer of the victim. Gives the node that stands still, and the transfer's task.
async fn stall<'a>(
    campaign: &Campaign<'a>,
    led: &[(RangeInclusive<u16>, Option<usize>)],
    victim: usize,
    rng: &mut SmallRng,
) -> Option<(&'a Node, JoinHandle<bool>)> {
    let tellers = campaign.midway?;
    let nodes = &campaign.cluster.nodes;
    // The last shard decides. If the victim leads that, its transfer stalls at a hold instead of at the commit.
    let others = led.iter().filter(|(_, owner)| *owner != Some(victim));
    let (_, leader) = others.max_by_key(|(slots, _)| slots.start())?;
    let leader = &nodes[(*leader)?];
    Some((leader, tellers.stall(&nodes[victim], leader, rng.random()).await))
}

/// One fault, or two at different nodes. Where keys live in memory, at most one of them ends a process: two nodes lost
/// at once are too many.
fn draw(campaign: &Campaign<'_>, kind: Kind, rng: &mut SmallRng) -> Vec<Fault> {
    let Campaign { cluster, kinds, lasts, .. } = campaign;
    let absence = absence::length(*lasts, kinds.len());
    let nodes = cluster.nodes.len();
    let victim = rng.random_range(0..nodes);
    let mut faults = vec![Fault::draw(kind, victim, absence, rng)];
    // The same holds for one that lost power, until it votes again.
    let loses = cluster.forgets || kind == Kind::Power && cluster.mistrusts;
    let fits = |other: &Kind| match other {
        other if other.comes_alone() => false,
        // Two wrong clocks may be a majority, which is believed.
        other if other.sets_a_clock() && kind.sets_a_clock() => false,
        // While a node leaves there may be only two copies, and one of two is no majority.
        other if other.empties_a_node() && kind.changes_members() => false,
        Kind::Leave if kind.empties_a_node() => false,
        // The second pause would begin when the first has ended, and last into the calm.
        Kind::CacheStop => kind != Kind::CacheStop,
        Kind::Power => !kind.ends_a_life() || !cluster.mistrusts,
        other => !(loses && other.ends_a_life()),
    };
    let second: Vec<Kind> = kinds.iter().copied().filter(fits).collect();
    let twice = rng.random_bool(TWICE) && !kind.comes_alone();
    if let Some(second) = second.choose(rng).copied().filter(|_| twice) {
        let other = (victim + rng.random_range(1..nodes)) % nodes;
        faults.push(Fault::draw(second, other, absence, rng));
    }
    faults
}
