use nix::sched::{CloneFlags, unshare};

use super::*;

fn route(to: &str, via: &str) -> PodRoute {
    PodRoute {
        to: to.parse().unwrap(),
        via: via.parse().unwrap(),
    }
}

async fn observed_routes() -> Vec<PodRoute> {
    let Probe::Seen(mut routes) = observe_pod_routes().await else {
        panic!("the routes cannot be read")
    };
    routes.sort();
    routes
}

// Runs the test in its own network namespace, which is destroyed when the thread ends.
fn in_network_namespace<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let thread = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("make a network namespace: run as root");
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(async {
            let handle = connect_netlink().unwrap();
            let pair = rtnetlink::LinkVeth::new("here", "there").up().build();
            handle.link().add(pair).execute().await.unwrap();
            let mut link = handle.link().get().match_name("here".to_owned()).execute();
            let index = link.try_next().await.unwrap().unwrap().header.index;
            for (ip, length) in [("10.9.0.1", 24), ("fd09::1", 64)] {
                let add = handle.address().add(index, ip.parse().unwrap(), length);
                add.execute().await.unwrap();
            }
            test().await;
        });
    });
    thread.join().unwrap();
}

#[test]
fn adding_changing_and_removing_routes_is_idempotent() {
    in_network_namespace(|| async {
        let (w1, w2) = (
            route("10.244.1.0/24", "10.9.0.2"),
            route("fd44:0:0:2::/64", "fd09::3"),
        );
        for _ in 0..2 {
            update_pod_routes(&[w1.clone(), w2.clone()], &[])
                .await
                .unwrap();
            assert_eq!(observed_routes().await, [w1.clone(), w2.clone()]);
        }
        let moved = [
            route("10.244.1.0/24", "10.9.0.4"),
            route("fd44:0:0:2::/64", "fd09::4"),
        ];
        update_pod_routes(&moved, &[]).await.unwrap();
        assert_eq!(observed_routes().await, moved);
        for _ in 0..2 {
            update_pod_routes(&[], &moved).await.unwrap();
            assert_eq!(observed_routes().await, []);
        }
    });
}

#[test]
fn observed_pod_routes_omit_a_route_with_another_routing_protocol() {
    in_network_namespace(|| async {
        let handle = connect_netlink().unwrap();
        let mut foreign = route_message(&route("10.244.7.0/24", "10.9.0.2")).unwrap();
        foreign.header.protocol = RouteProtocol::Static;
        handle.route().add(foreign).execute().await.unwrap();
        assert_eq!(observed_routes().await, []);
    });
}

#[test]
fn rejected_route_is_reported_and_does_not_block_other_routes() {
    in_network_namespace(|| async {
        let (far, near) = (
            route("10.244.1.0/24", "192.0.2.1"),
            route("10.244.2.0/24", "10.9.0.2"),
        );
        let refused = update_pod_routes(&[far, near.clone()], &[])
            .await
            .unwrap_err()
            .to_string();
        assert!(refused.contains("10.244.1.0/24 via 192.0.2.1"), "{refused}");
        assert_eq!(observed_routes().await, [near]);
    });
}

#[test]
fn on_link_subnets_predict_which_next_hops_the_kernel_accepts() {
    let [node, router] = std::array::from_fn(|_| crate::testing::space::NetNamespace::new());
    node.connect_veth(
        "lan",
        ["192.0.2.2/32", "fd09::2/64"],
        &router,
        ["192.0.2.1/24", "fd09::1/64"],
    );
    node.ip("route add default via 192.0.2.1 dev lan onlink");
    node.ip("route add 198.51.100.0/24 dev lan");
    node.ip("-6 route add default via fd09::1");
    node.block_on(async || {
        let subnets = list_routes().await.unwrap().on_link_subnets;
        for (wanted, is_on_link) in [
            (route("10.244.1.0/24", "192.0.2.3"), false),
            (route("10.244.2.0/24", "198.51.100.3"), true),
            (route("fd44:0:0:1::/64", "fd08::3"), false),
            (route("fd44:0:0:2::/64", "fd09::3"), true),
        ] {
            let via = wanted.via;
            assert_eq!(
                subnets.iter().any(|net| net.contains(&via)),
                is_on_link,
                "{via}"
            );
            assert_eq!(
                update_pod_routes(&[wanted], &[]).await.is_ok(),
                is_on_link,
                "{via}"
            );
        }
    });
}
