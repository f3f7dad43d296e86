//! Reads the listening sockets of a pod's network namespace.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use corten_api::observation::{Listener, Protocol};
use corten_net::{listener, namespace};

/// The number of addresses and ports that a pod may listen on, for its sockets to be observed.
///
/// Beyond this limit, `corten why` treats the pod's sockets as unknown.
const LISTENERS_MAX: usize = 256;
/// The number of a pod's sockets after which the listing ends, and the pod's sockets count as unknown.
const SOCKETS_MAX: usize = 16 * LISTENERS_MAX;

/// The listeners in the network namespace at `netns`, sorted. `None` if they cannot be read, or are too many. Blocks.
pub(super) fn read(netns: &Path) -> Option<Vec<Listener>> {
    namespace::within(netns, of_this_namespace).ok()?
}

fn of_this_namespace() -> Option<Vec<Listener>> {
    // With `SO_REUSEPORT`, several sockets have the same address.
    let mut queues = BTreeMap::<(Protocol, SocketAddr), u32>::new();
    let mut sockets = 0;
    let mut add = |protocol, address, waiting: u32| {
        let sum = queues.entry((protocol, address)).or_default();
        *sum = sum.saturating_add(waiting);
        sockets += 1;
        sockets <= SOCKETS_MAX
    };
    listener::tcp(&mut |address, waiting| add(Protocol::Tcp, address, waiting)).ok()?;
    listener::udp(&mut |address| add(Protocol::Udp, address, 0)).ok()?;
    let listeners = queues
        .iter()
        .map(|(&(protocol, address), &waiting)| Listener {
            protocol,
            address,
            waiting,
        });
    (queues.len() <= LISTENERS_MAX && sockets <= SOCKETS_MAX).then(|| listeners.collect())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn listeners_are_found_with_their_queues_and_connections_are_not() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.2:0").unwrap();
        let client = TcpStream::connect(tcp.local_addr().unwrap()).unwrap();
        let mut of_tcp = BTreeMap::new();
        let mut note = |address, waiting| {
            of_tcp.insert(address, waiting);
            true
        };
        listener::tcp(&mut note).unwrap();
        assert_eq!(of_tcp.get(&tcp.local_addr().unwrap()), Some(&1));
        assert_eq!(of_tcp.get(&client.local_addr().unwrap()), None);
        let mut of_udp = Vec::new();
        let mut note = |address| {
            of_udp.push(address);
            true
        };
        listener::udp(&mut note).unwrap();
        assert!(of_udp.contains(&udp.local_addr().unwrap()));
    }

    #[test]
    fn a_listing_ends_when_its_reader_has_enough() {
        let _listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut seen = 0;
        let mut count_to_two = |_, _| {
            seen += 1;
            seen < 2
        };
        listener::tcp(&mut count_to_two).unwrap();
        assert_eq!(seen, 2);
    }
}
