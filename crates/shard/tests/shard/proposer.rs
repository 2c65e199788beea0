//! A shard's proposer in front of a real member.

use std::sync::Arc;

use arc_swap::ArcSwap;
use slotcast_base::time::Clock;
use slotcast_base::version::NEWEST;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposer::{ENTRY_BYTES, Proposer};
use slotcast_shard::stamp::Stamper;
use slotcast_topology::Topology;
use slotcast_topology::view::View;
use tokio::time::timeout;

use crate::cluster::{Node, PATIENCE};

#[tokio::test]
async fn a_new_shard_that_does_not_lead_yet_refuses_a_piece_of_any_size() {
    let node = Node::start(1, None).await;
    let (group, _) = node.join(11, 1 << 20).await;
    let (observed, unreachable) = Default::default();
    let topology = Topology { version: NEWEST, ..Topology::default() }.into();
    let view = ArcSwap::from_pointee(View { observed, unreachable, ..View::new(node.id, topology) });
    let proposer = Proposer::new(
        group,
        Arc::new(Stamper::new(Clock::System, 1)),
        Arc::default(),
        Arc::default(),
        view.into(),
    );
    for bytes in [1, ENTRY_BYTES, 2 * PART_BYTES] {
        let (reply, answer) = ReturnAddress::here();
        let piece = Piece::of(reply, vec![PieceStep::Logged]);
        proposer.submit(piece, vec![0; bytes]);
        assert!(matches!(timeout(PATIENCE, answer).await, Ok(Ok(PieceReply::NotLeader))), "{bytes}");
    }
}
