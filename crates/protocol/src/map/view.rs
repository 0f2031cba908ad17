//! Views of a shard and a node. They borrow from the map, so reading neither copies nor allocates.

use super::places::{Place, Places};
use super::row::{Head, Seat};
use crate::ids::{Epoch, NodeId, ShardId};
use crate::wire::{MapNode, NodeStatus, RouteNode};

/// A shard of a map.
#[derive(Clone, Copy, Debug)]
pub struct ShardView<'a> {
    /// The shard's id.
    pub id: ShardId,
    /// The shard's epoch.
    pub epoch: Epoch,
    places: &'a Places,
    head: Head,
    seats: &'a [Seat],
}

impl<'a> ShardView<'a> {
    #[inline]
    pub(super) fn new(places: &'a Places, id: ShardId, head: Head, seats: &'a [Seat]) -> Self {
        Self { id, epoch: head.epoch, places, head, seats }
    }

    /// Returns the primary, which accepts the shard's writes.
    #[inline]
    pub fn primary(&self) -> Option<NodeView<'a>> {
        let seat = self.seats.first().filter(|_| self.head.has_primary)?;
        self.node(*seat)
    }

    /// Iterates in order over the full copies other than the primary.
    pub fn replicas(&self) -> impl Iterator<Item = NodeView<'a>> + use<'a> {
        let (shard, full) = (*self, usize::from(self.head.full));
        let seats = &self.seats[usize::from(self.head.has_primary)..full];
        seats.iter().filter_map(move |seat| shard.node(*seat))
    }

    /// Iterates over the in-sync set, starting with the primary.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeView<'a>> + use<'a> {
        let shard = *self;
        let seats = self.seats.iter().filter(|seat| seat.is_in_sync());
        seats.filter_map(move |seat| shard.node(*seat))
    }

    #[inline]
    fn node(&self, seat: Seat) -> Option<NodeView<'a>> {
        self.places.get(seat.place()).map(NodeView::new)
    }
}

/// A node of a map.
#[derive(Clone, Copy, Debug)]
pub struct NodeView<'a> {
    /// The node's id.
    pub id: &'a NodeId,
    place: &'a Place,
}

impl<'a> NodeView<'a> {
    #[inline]
    pub(super) fn new(place: &'a Place) -> Self {
        Self { id: &place.id, place }
    }

    /// Returns the node's `host:port`, or `None` if the node was deleted.
    #[inline]
    pub fn addr(&self) -> Option<&'a str> {
        self.place.addr.as_deref()
    }

    /// Returns the node's committed status, or `None` if the node was deleted.
    #[inline]
    pub fn status(&self) -> Option<NodeStatus> {
        self.place.addr.as_ref().map(|_| self.place.status)
    }

    /// Returns the node's zone: a failure domain that contains racks.
    pub fn zone(&self) -> Option<&'a str> {
        self.place.zone()
    }

    /// Returns the node's rack: a failure domain that contains nodes.
    pub fn rack(&self) -> Option<&'a str> {
        self.place.rack()
    }

    pub(super) fn to_map_node(self) -> Option<MapNode> {
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let (zone, rack) = (owned(self.zone()), owned(self.rack()));
        Some(MapNode { addr: self.addr()?.to_owned(), zone, rack, status: self.status()? })
    }

    /// Returns the owned wire form, or `None` if the node has no address.
    pub fn to_wire(&self) -> Option<RouteNode> {
        Some(RouteNode { id: self.id.clone(), addr: self.addr()?.to_owned() })
    }
}
