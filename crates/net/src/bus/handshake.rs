//! How two nodes find out that they belong to one cluster, before anything else between them is read.
//!
//! ```text
//! greeting: versions, id, lane, a number used once  ─►
//!                                                   ◄─  greeting: versions, id, the same lane, another number
//! proof of both greetings, by who dialled           ─►
//!                                                   ◄─  proof of both greetings, by who answered
//! ```
//!
//! A proof is an HMAC-SHA256 under the cluster's secret. It covers every byte of both greetings and who says it, so one
//! that was overheard fits no other connection, none can be sent back to whom it came from, and nobody in between can
//! make the two agree on an older version than both speak. Who dials proves first: a stranger that connects is given
//! nothing to guess the secret from.
//!
//! A greeting begins like that of version 1, which knew no secrets: nodes of that version are told which is the older.
//!
//! Deliberately unknown here: sockets, how long anybody waits, how many may try at once.

use std::fmt;
use std::io;

use ring::rand::{SecureRandom, SystemRandom};
use slotcast_base::id::{NODE_ID_LEN, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::bus::call::Lane;
use crate::bus::secret::{AT_ONCE, PROOF, Secret};
use crate::bus::transport::Halves;

/// What this node speaks. The highest version that both ends speak is spoken.
pub const SPOKEN: Versions = Versions { least: 2, most: 2 };

const MAGIC: &[u8; 8] = b"slotcast";
const NONCE: usize = 32;
/// Bytes of a greeting of version 1.
const OLD_GREETING: usize = MAGIC.len() + 2 + NODE_ID_LEN + 1;
const GREETING: usize = OLD_GREETING + 2 + NONCE;
/// The first byte of the last message: whether a proof follows.
const REFUSED: u8 = 0;
const PROVEN: u8 = 1;
/// How a TLS alert and a TLS handshake record begin.
const TLS_RECORDS: [&[u8]; 2] = [b"\x15\x03", b"\x16\x03"];

/// Versions of what nodes say to each other, from one to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // said above
pub struct Versions {
    pub least: u16,
    pub most: u16,
}

impl Versions {
    /// The highest that both speak.
    pub fn agreed(self, other: Versions) -> Option<u16> {
        let highest = self.most.min(other.most);
        (highest >= self.least.max(other.least)).then_some(highest)
    }
}

/// Why there is no connection between two nodes.
#[derive(Debug)]
pub enum Refusal {
    /// What the other end says is no greeting.
    NoNode,
    /// The other end speaks TLS on a plain connection.
    Tls,
    /// They speak no common version: the other's.
    Versions(Versions),
    /// They have different secrets.
    Secret,
    /// The connection broke before they were through, or the other end said nothing in time.
    Broken(io::Error),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::NoNode => f.write_str("what speaks there is no slotcast node"),
            Refusal::Tls => f.write_str("it speaks TLS, but this node's bus does not: give all nodes the same tls-cluster"),
            Refusal::Versions(theirs) => write!(
                f,
                "it speaks bus version {}, this node {}: upgrade the older",
                theirs.most, SPOKEN.most
            ),
            Refusal::Secret => f.write_str(
                "the two nodes have different secrets: give all nodes of a cluster the same cluster-secret (or, \
                 where there is none, the same requirepass) and start them again",
            ),
            Refusal::Broken(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Refusal {}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal::Broken(error)
    }
}

/// The other end, which has proven to know the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proven {
    /// Who it says it is.
    pub node: NodeId,
    /// What the connection is for.
    pub lane: Lane,
    /// What is spoken from now on.
    pub version: u16,
}

/// This node's side of all handshakes.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// This node.
    pub me: NodeId,
    /// Its cluster's secret.
    pub secret: Secret,
}

impl Credentials {
    /// Speaks first, on a connection that this node has dialled.
    pub async fn introduce(&self, halves: &mut Halves, lane: Lane) -> Result<Proven, Refusal> {
        let mine = Greeting { versions: SPOKEN, node: self.me, lane, nonce: nonce()? }.encode();
        write(halves, &mine).await?;
        let mut theirs = [0; GREETING];
        read_greeting(halves, &mut theirs).await?;
        let (greeting, version) = agree(&theirs)?;
        write(halves, self.secret.prove(&claim(Role::Dials, &mine, &theirs)).as_flattened()).await?;
        let mut answer = [0; 1 + PROOF];
        halves.0.read_exact(&mut answer).await?;
        let [verdict, proof @ ..] = answer;
        if verdict != PROVEN || !self.secret.is_proven(&claim(Role::Answers, &mine, &theirs), &proof) {
            return Err(Refusal::Secret);
        }
        Ok(Proven { node: greeting.node, lane, version })
    }

    /// Speaks second, on a connection that somebody has made to this node. Reads a fixed number of bytes at most.
    pub async fn examine(&self, halves: &mut Halves) -> Result<Proven, Refusal> {
        let mut theirs = [0; GREETING];
        read_greeting(halves, &mut theirs[..OLD_GREETING]).await?;
        let old = Greeting::decode(&theirs).ok_or(Refusal::NoNode)?;
        if old.versions.least > 1 {
            halves.0.read_exact(&mut theirs[OLD_GREETING..]).await?;
        }
        let mine = Greeting { versions: SPOKEN, node: self.me, lane: old.lane, nonce: nonce()? }.encode();
        write(halves, &mine).await?;
        let (greeting, version) = agree(&theirs)?;
        let mut proofs = [[0; PROOF]; AT_ONCE];
        halves.0.read_exact(proofs.as_flattened_mut()).await?;
        let (theirs_to_mine, mine_to_theirs) =
            (claim(Role::Dials, &theirs, &mine), claim(Role::Answers, &theirs, &mine));
        let Some(proof) = self.secret.answer(&theirs_to_mine, &proofs, &mine_to_theirs) else {
            write(halves, &[REFUSED; 1 + PROOF]).await?;
            return Err(Refusal::Secret);
        };
        write(halves, &[&[PROVEN][..], &proof].concat()).await?;
        Ok(Proven { node: greeting.node, lane: greeting.lane, version })
    }
}

/// Looks at the first bytes before it waits for the rest, because a TLS alert is shorter than a greeting.
async fn read_greeting(halves: &mut Halves, greeting: &mut [u8]) -> Result<(), Refusal> {
    let (start, rest) = greeting.split_at_mut(TLS_RECORDS[0].len());
    halves.0.read_exact(start).await?;
    if TLS_RECORDS.contains(&&*start) {
        return Err(Refusal::Tls);
    }
    halves.0.read_exact(rest).await?;
    Ok(())
}

async fn write(halves: &mut Halves, bytes: &[u8]) -> io::Result<()> {
    halves.1.write_all(bytes).await?;
    halves.1.flush().await
}

fn nonce() -> io::Result<[u8; NONCE]> {
    let mut nonce = [0; NONCE];
    SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("the system gives no randomness"))?;
    Ok(nonce)
}

/// Which end proves something.
#[derive(Clone, Copy)]
enum Role {
    Dials = 1,
    Answers = 2,
}

/// What is proven.
fn claim(role: Role, dials: &[u8; GREETING], answers: &[u8; GREETING]) -> Vec<u8> {
    [&[role as u8][..], dials, answers].concat()
}

/// Who greets, and the version to speak with it.
fn agree(bytes: &[u8; GREETING]) -> Result<(Greeting, u16), Refusal> {
    let greeting = Greeting::decode(bytes).ok_or(Refusal::NoNode)?;
    let version = SPOKEN.agreed(greeting.versions).ok_or(Refusal::Versions(greeting.versions))?;
    Ok((greeting, version))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Greeting {
    versions: Versions,
    node: NodeId,
    lane: Lane,
    nonce: [u8; NONCE],
}

impl Greeting {
    fn encode(&self) -> [u8; GREETING] {
        let mut bytes = [0; GREETING];
        let parts: [&[u8]; 6] = [
            MAGIC,
            &self.versions.least.to_be_bytes(),
            self.node.as_bytes(),
            &[self.lane as u8],
            &self.versions.most.to_be_bytes(),
            &self.nonce,
        ];
        bytes.copy_from_slice(&parts.concat());
        bytes
    }

    /// `None`: it is none. One of version 1 has zeros after its end.
    fn decode(bytes: &[u8; GREETING]) -> Option<Greeting> {
        let (magic, rest) = bytes.split_first_chunk()?;
        let (least, rest) = rest.split_first_chunk()?;
        let (node, rest) = rest.split_first_chunk()?;
        let (&[lane], rest) = rest.split_first_chunk()?;
        let (most, rest) = rest.split_first_chunk()?;
        let (nonce, _) = rest.split_first_chunk()?;
        let least = u16::from_be_bytes(*least);
        let lane = match lane {
            0 => Lane::Control,
            1 => Lane::Bulk,
            _ => Lane::Messages,
        };
        let versions = Versions { least, most: u16::from_be_bytes(*most).max(least) };
        (magic == MAGIC).then_some(Greeting {
            versions,
            node: NodeId::from_bytes(*node),
            lane,
            nonce: *nonce,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex, split};

    use super::*;

    fn node(n: u8, secret: &str) -> Credentials {
        Credentials { me: NodeId::from_bytes([n; 20]), secret: Secret::new(&[secret]) }
    }

    fn halves(end: DuplexStream) -> Halves {
        let (read, write) = split(end);
        (Box::new(read), Box::new(write))
    }

    fn connection() -> (Halves, Halves) {
        let (one, other) = duplex(4096);
        (halves(one), halves(other))
    }

    /// Both ends of a handshake, with `between` on the wire.
    async fn meet(
        dials: &Credentials,
        answers: &Credentials,
        between: impl AsyncFn(Halves, Halves),
    ) -> (Result<Proven, Refusal>, Result<Proven, Refusal>) {
        let ((mut near, wire), (wire_on, mut far)) = (connection(), connection());
        // An end that is through closes its connection, as sockets do.
        let introduce = async move { dials.introduce(&mut near, Lane::Bulk).await };
        let examine = async move { answers.examine(&mut far).await };
        let (introduced, examined, ()) = futures::join!(introduce, examine, between(wire, wire_on));
        (introduced, examined)
    }

    /// Carries bytes both ways, those of who dials through `change`.
    async fn carry(mut near: Halves, mut far: Halves, change: impl Fn(&mut [u8])) {
        let there = async {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = near.0.read(&mut bytes).await {
                change(&mut bytes[..length]);
                if far.1.write_all(&bytes[..length]).await.is_err() {
                    return;
                }
            }
            let _ = far.1.shutdown().await;
        };
        let back = async {
            let _ = tokio::io::copy(&mut far.0, &mut near.1).await;
            let _ = near.1.shutdown().await;
        };
        futures::join!(there, back);
    }

    #[tokio::test]
    async fn who_knows_the_secret_is_known_by_name() {
        let (one, two) = (node(1, "s"), node(2, "s"));
        let (introduced, examined) = meet(&one, &two, async |a, b| carry(a, b, |_| ()).await).await;
        let proven = |node| Proven { node, lane: Lane::Bulk, version: SPOKEN.most };
        assert_eq!((introduced.unwrap(), examined.unwrap()), (proven(two.me), proven(one.me)));
    }

    #[tokio::test]
    async fn another_secret_or_none_is_refused_and_both_ends_know_why() {
        for (one, other) in [("s", "t"), ("s", ""), ("", "s")] {
            let ends = meet(&node(1, one), &node(2, other), async |a, b| carry(a, b, |_| ()).await).await;
            assert!(matches!(ends, (Err(Refusal::Secret), Err(Refusal::Secret))), "{ends:?}");
        }
    }

    #[tokio::test]
    async fn whatever_is_changed_on_the_way_is_noticed() {
        // The versions, the id, the lane, the number.
        for at in [9, 12, 30, 32, 40] {
            let change = |bytes: &mut [u8]| {
                if bytes.len() == GREETING {
                    bytes[at] ^= 1;
                }
            };
            let ends = meet(&node(1, "s"), &node(2, "s"), async |a, b| carry(a, b, change).await).await;
            assert!(ends.0.is_err() && ends.1.is_err(), "byte {at}: {ends:?}");
        }
    }

    #[tokio::test]
    async fn an_answer_that_was_overheard_fits_no_other_connection() {
        let heard = parking_lot::Mutex::new(Vec::new());
        let listen = |bytes: &mut [u8]| heard.lock().extend_from_slice(bytes);
        let ends = meet(&node(1, "s"), &node(2, "s"), async |a, b| carry(a, b, listen).await).await;
        assert!(ends.1.is_ok());
        let (mut stranger, mut end) = connection();
        write(&mut stranger, &heard.into_inner()).await.unwrap();
        assert!(matches!(node(2, "s").examine(&mut end).await, Err(Refusal::Secret)));
    }

    #[tokio::test]
    async fn what_a_node_says_cannot_be_sent_back_to_it() {
        let (mut end, mut mirror) = connection();
        let reflect = async {
            let (mut greeting, mut proofs) = ([0; GREETING], [0; AT_ONCE * PROOF]);
            mirror.0.read_exact(&mut greeting).await.unwrap();
            write(&mut mirror, &greeting).await.unwrap();
            mirror.0.read_exact(&mut proofs).await.unwrap();
            write(&mut mirror, &[&[PROVEN][..], &proofs[..PROOF]].concat()).await.unwrap();
        };
        let one = node(1, "s");
        let (refused, ()) = futures::join!(one.introduce(&mut end, Lane::Control), reflect);
        assert!(matches!(refused, Err(Refusal::Secret)), "{refused:?}");
    }

    #[tokio::test]
    async fn of_a_stranger_few_bytes_are_read() {
        let (mut stranger, mut end) = connection();
        let greeting =
            Greeting { versions: SPOKEN, node: node(1, "").me, lane: Lane::Bulk, nonce: [0; NONCE] };
        write(&mut stranger, &greeting.encode()).await.unwrap();
        write(&mut stranger, &[7; 3000]).await.unwrap();
        assert!(matches!(node(2, "s").examine(&mut end).await, Err(Refusal::Secret)));
        drop(stranger);
        let mut left = Vec::new();
        end.0.read_to_end(&mut left).await.unwrap();
        assert_eq!(left.len(), 3000 - AT_ONCE * PROOF);

        let (mut stranger, mut end) = connection();
        write(&mut stranger, &[7; 3000]).await.unwrap();
        assert!(matches!(node(2, "s").examine(&mut end).await, Err(Refusal::NoNode)));
    }

    #[tokio::test]
    async fn a_node_of_the_version_without_secrets_hears_which_is_the_older() {
        let (mut old, mut end) = connection();
        write(&mut old, &[&MAGIC[..], &[0, 1], &[7; NODE_ID_LEN], &[0]].concat()).await.unwrap();
        let refused = node(2, "").examine(&mut end).await.unwrap_err();
        assert!(refused.to_string().contains("speaks bus version 1, this node 2"), "{refused}");
        let mut answer = [0; OLD_GREETING];
        old.0.read_exact(&mut answer).await.unwrap();
        assert_eq!((&answer[..8], &answer[8..10]), (&MAGIC[..], &[0, 2][..]));
    }

    #[test]
    fn the_highest_version_that_both_speak_is_spoken() {
        let versions = |least, most| Versions { least, most };
        assert_eq!(versions(2, 5).agreed(versions(3, 9)), Some(5));
        assert_eq!(versions(4, 9).agreed(versions(2, 4)), Some(4));
        assert_eq!(versions(2, 3).agreed(versions(4, 5)), None);
    }
}
