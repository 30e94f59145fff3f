//! Tests the connection limits that keep one client from locking others out of the API.

use super::*;

#[test]
fn one_source_cannot_take_every_place() {
    let limit = Arc::new(ConnectionLimit::default());
    let greedy: IpAddr = "10.0.2.66".parse().unwrap();
    let mut held: Vec<_> = std::iter::from_fn(|| {
        let place = ConnectionLimit::enter(&limit, greedy)?;
        place.shake_hands();
        Some(place)
    })
    .collect();
    assert_eq!(held.len(), PER_SOURCE);
    assert!(
        ConnectionLimit::enter(&limit, "10.0.2.2".parse().unwrap()).is_some(),
        "other sources must still get a slot"
    );
    held.pop();
    assert!(
        ConnectionLimit::enter(&limit, greedy).is_some(),
        "a closed connection must free its slot"
    );
}

#[test]
fn who_finishes_no_handshake_keeps_nobody_out() {
    let limit = Arc::new(ConnectionLimit::default());
    let enter = |host| ConnectionLimit::enter(&limit, IpAddr::from([10, 0, 2, host]));
    let held: Vec<_> = (1..=3)
        .flat_map(|greedy| {
            std::iter::from_fn(move || Some(greedy))
                .map_while(enter)
                .take(1000)
        })
        .collect();
    assert_eq!(held.len(), HANDSHAKES);
    let operator = enter(99).expect("the operator must get a slot");
    assert!(held[0].lost.is_cancelled() && !held[1].lost.is_cancelled());
    // The operator keeps the slot while more connections arrive.
    for host in 1..=60 {
        let _ = enter(host);
    }
    assert!(!operator.lost.is_cancelled());
}

#[test]
fn nobody_loses_the_only_connection_that_they_have() {
    let limit = Arc::new(ConnectionLimit::default());
    let enter = |n: u8| {
        let place = ConnectionLimit::enter(&limit, IpAddr::from([10, 0, n, 1]))?;
        place.shake_hands();
        Some(place)
    };
    let held: Vec<_> = (0..=255).map_while(enter).collect();
    assert_eq!(held.len(), CONNECTIONS);
    assert!(held.iter().all(|place| !place.lost.is_cancelled()));
}

#[test]
fn unfinished_handshakes_are_bounded_and_everything_is_given_back() {
    let limit = Arc::new(ConnectionLimit::default());
    let from = |n: u8| IpAddr::from([10, 0, n, 1]);
    let held: Vec<_> = (0..=255)
        .map_while(|n| ConnectionLimit::enter(&limit, from(n)))
        .collect();
    assert_eq!(held.len(), 256, "the newest connection must always get a slot");
    assert_eq!(limit.lock().all.len(), HANDSHAKES);
    drop(held);
    assert_eq!(limit.lock().all.len(), 0);
}

#[test]
fn one_network_of_ipv6_is_one_source() {
    let of = |text: &str| source(text.parse().unwrap());
    assert_eq!(of("fd00::1"), of("fd00::ffff:1"));
    assert_ne!(of("fd00::1"), of("fd00:0:0:1::1"));
    assert_eq!(of("::ffff:10.0.2.2"), of("10.0.2.2"));
    assert_ne!(of("10.0.2.2"), of("10.0.2.3"));
}

#[test]
fn a_greedy_host_keeps_nobody_of_its_own_ipv6_link_out() {
    for (shaken, most) in [(false, HANDSHAKES_PER_SOURCE), (true, PER_SOURCE)] {
        let limit = Arc::new(ConnectionLimit::default());
        let enter = |address: &str| {
            let place = ConnectionLimit::enter(&limit, address.parse().unwrap())?;
            if shaken {
                place.shake_hands();
            }
            Some(place)
        };
        let held: Vec<_> = (0..1000).map_while(|_| enter("fd00::66")).collect();
        assert_eq!(held.len(), most);
        let operator = enter("fd00::2").expect("the operator must get a slot");
        assert!(held[0].lost.is_cancelled());
        assert!(enter("fd00::66").is_none());
        assert!(!operator.lost.is_cancelled());
        assert_eq!(limit.lock().all.len(), most, "the prefix must stay within its limit");
    }
}
