//! How new nodes that were given each other's addresses become one cluster, so that all of them can be started in the same
//! way and at the same time.
//!
//! A node is new while it belongs to no cluster, and only then it accepts connections for [`Purpose::Founding`]. If all
//! addresses that a new node was given are those of new nodes, its own included, the node with the lowest id founds the
//! cluster, and the others join it. While one of them does not answer, nobody does: it may know the cluster that the
//! others have lost.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use futures_util::{
    FutureExt,
    future::{join_all, select_ok},
};
use ringfort_cluster::{Address, NodeId};
use tokio::time::timeout;

use crate::bus::{Bus, Purpose, is_private};
use crate::env::net::TcpListener;

/// How long a node may take to say that it is new.
const GREETING_LIMIT: Duration = Duration::from_secs(1);

/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Says on the bus that this node is new, to all who ask.
pub(super) async fn say_new(bus: &Bus, listeners: &[TcpListener]) -> Infallible {
    join_all(listeners.iter().map(async |listener| {
        loop {
            match listener.accept().await {
                Ok((_, from)) if bus.is_open() && !is_private(from) => {}
                Ok((socket, _)) => {
                    // A caller that wants something else is refused, and comes again.
                    let greeting = bus.accept(socket, |purpose| purpose == Purpose::Founding);
                    let _ = timeout(GREETING_LIMIT, greeting).await;
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }))
    .await;
    std::future::pending().await
}

/// Whether this node is to found the cluster of the nodes at these addresses.
pub(super) async fn is_founder(bus: &Bus, addresses: &[Address]) -> bool {
    // One that was given stands for two ports.
    let given =
        addresses.chunk_by(|one, other| (&one.host, one.client_port) == (&other.host, other.client_port));
    let new: Option<BTreeSet<NodeId>> =
        join_all(given.map(|places| new_node(bus, places))).await.into_iter().collect();
    new.is_some_and(|new| new.contains(&bus.node) && new.first() == Some(&bus.node))
}

/// The node at one of these places, if it is new.
async fn new_node(bus: &Bus, places: &[Address]) -> Option<NodeId> {
    let asked = places.iter().map(|place| {
        async move {
            let greeting = bus.connect_to(&place.host, place.bus_port, Purpose::Founding);
            timeout(GREETING_LIMIT, greeting).await.ok().and_then(Result::ok).ok_or(())
        }
        .boxed()
    });
    select_ok(asked).await.ok().map(|((node, _), _)| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that listens for the others.
    async fn node(id: u8) -> (Bus, TcpListener, Address) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bus_port = listener.local_addr().unwrap().port();
        let address = Address {
            host: "127.0.0.1".into(),
            client_port: bus_port,
            cluster_port: 0,
            admin_port: 0,
            bus_port,
            tls_port: 0,
            tls_cluster_port: 0,
        };
        (Bus::new(NodeId([id; 20]), "s"), listener, address)
    }

    #[tokio::test]
    async fn one_founds_and_only_when_all_are_new() {
        let (one, one_listens, one_at) = node(1).await;
        let (two, two_listens, two_at) = node(2).await;
        let (three, three_listens, three_at) = node(3).await;
        let [one_listens, two_listens, three_listens] = [[one_listens], [two_listens], [three_listens]];
        let all = [three_at.clone(), one_at.clone(), two_at.clone()];
        let founders = async || {
            let asked = [&one, &two, &three].map(|bus| is_founder(bus, &all));
            join_all(asked).await
        };
        let others = async { tokio::join!(say_new(&one, &one_listens), say_new(&two, &two_listens)) };
        let before = tokio::select! { found = founders() => found, _ = others => unreachable!() };
        assert_eq!(before, [false; 3], "the third may know a cluster");
        let checked = async {
            assert_eq!(founders().await, [true, false, false]);
            assert!(!is_founder(&one, &[two_at, three_at]).await, "it was not given its own address");
            assert!(is_founder(&one, &[one_at]).await);
        };
        tokio::select! {
            () = checked => {}
            _ = say_new(&one, &one_listens) => {}
            _ = say_new(&two, &two_listens) => {}
            _ = say_new(&three, &three_listens) => {}
        }
    }
}
