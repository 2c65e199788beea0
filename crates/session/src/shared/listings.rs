//! What clients are shown of a view, kept until it is replaced: thousands of them reread the slot map every second.

use std::net::IpAddr;

use bytes::Bytes;
use slotcast_base::id::NodeId;
use slotcast_config::network::EndpointType;
use slotcast_topology::PortKind;
use slotcast_wire::reply::Proto;

use crate::shared::per_view::PerView;

/// CLUSTER SLOTS, SHARDS or NODES.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    Slots,
    Shards,
    Nodes,
}

/// All that decides what nodes are called in a reply: the setting, and the address that stands in for loopback.
pub(crate) type Names = (EndpointType, Option<IpAddr>);

/// The replies, and the master that this node is shown with at each port.
#[derive(Default)]
pub struct Listings {
    pub(crate) replies: PerView<(Listing, PortKind, Names, Proto), Bytes>,
    pub(crate) followed: PerView<PortKind, Option<NodeId>>,
}
