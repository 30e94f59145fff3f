use machine_plan::network::tunnel::ObservedTunnelPeer;

use super::*;
use crate::testing::space::NetNamespace;

fn observation(unix_seconds: i64, change: fn(&mut ObservedTunnelPeer)) -> TimedObservation {
    let mut peer = ObservedTunnelPeer {
        public_key: TunnelPublicKey([1; 32]),
        endpoint: "192.0.2.1:51820".parse().ok(),
        allowed_ips: vec!["10.244.1.0/24".parse().unwrap()],
        last_handshake: Some(1000),
    };
    change(&mut peer);
    let tunnel = Probe::Seen(ObservedTunnel {
        peers: [peer].into(),
        ..ObservedTunnel::default()
    });
    TimedObservation {
        tunnel,
        unix_seconds,
    }
}

#[test]
fn expired_handshake_or_changed_peer_wakes_the_reconciler_but_a_renewed_handshake_does_not() {
    let before = observation(1010, |_| {});
    assert!(observation(2000, |peer| peer.last_handshake = Some(1990)).is_equivalent_to(&before));
    for changed in [
        observation(2000, |_| {}),
        observation(1020, |peer| peer.allowed_ips.clear()),
        observation(1020, |peer| peer.public_key = TunnelPublicKey([2; 32])),
        TimedObservation::default(),
    ] {
        assert!(!changed.is_equivalent_to(&before), "{:?}", changed.tunnel);
    }
}

#[test]
fn machine_without_the_device_observes_no_tunnel_and_is_not_woken() {
    NetNamespace::new().block_on(async || {
        let manager = TunnelManager::default();
        assert!(!manager.poll_for_change().await);
        assert_eq!(manager.observe().await, Probe::Absent);
        assert!(read_status().await.unwrap().is_none());
    });
}

#[test]
fn snapshot_is_reused_until_it_expires_or_the_interface_may_have_changed() {
    let space = NetNamespace::new();
    // A bridge is not a tunnel, so only a reused snapshot yields a device.
    space.ip("link add cni-wg type bridge");
    space.block_on(async || {
        let index = link::lookup_index().unwrap().unwrap();
        let with_snapshot = |link_index, age: Duration| {
            TunnelManager(Mutex::new(ObservationCache {
                snapshot: Some(TunnelSnapshot {
                    link_index,
                    taken: Instant::now() - age,
                    tunnel: ObservedTunnel::default(),
                }),
                ..ObservationCache::default()
            }))
        };
        let polled = with_snapshot(index, Duration::ZERO);
        assert!(polled.observe().await.seen().is_some());
        assert!(polled.poll_for_change().await);
        assert!(!polled.poll_for_change().await);

        let configured = with_snapshot(index, Duration::ZERO);
        let error = configured
            .configure(&TunnelDevice::default())
            .await
            .unwrap_err();
        assert!(error.to_string().contains("another type"), "{error}");

        let expired = with_snapshot(index, MAX_SNAPSHOT_AGE);
        let recreated = with_snapshot(index + 1, Duration::ZERO);
        for manager in [polled, configured, expired, recreated] {
            assert_eq!(manager.observe().await, Probe::Absent);
        }
    });
}
