//! Tests virtual IP failover with a real keepalived. Run them with `just adapters`.

use super::*;

/// Long enough for any takeover to finish: three missed VRRP advertisements take 0.7 s.
const TAKEOVER_TIME: Duration = Duration::from_secs(2);

fn wait_for(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < WAIT_TIMEOUT,
            "{what}: timed out after {WAIT_TIMEOUT:?}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until the set of virtual IP holders meets the condition, and returns how long that took.
fn wait_for_holders(
    what: &str,
    machines: &[KeepalivedMachine; 2],
    condition: impl Fn([bool; 2]) -> bool,
) -> Duration {
    let started = Instant::now();
    loop {
        let held = [
            machines[0].holds_virtual_ip(),
            machines[1].holds_virtual_ip(),
        ];
        if condition(held) {
            let took = started.elapsed();
            println!("{what}: {} ms", took.as_millis());
            return took;
        }
        if started.elapsed() > WAIT_TIMEOUT {
            let logs = machines
                .each_ref()
                .map(|m| std::fs::read_to_string(&m.log).unwrap());
            panic!(
                "{what} did not happen within {WAIT_TIMEOUT:?}: held {held:?}\n{}",
                logs.join("---\n")
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn virtual_ip_fails_over_to_a_ready_machine_and_split_brain_heals() {
    for [nic, own, peer, virtual_ip] in [
        ["lan", "10.9.0.1", "10.9.0.2", "10.9.0.100"],
        ["lan", "fd09::1", "fd09::2", "fd09::100"],
    ] {
        println!("{virtual_ip}");
        let [one, two] = std::array::from_fn(|_| NetNamespace::new());
        one.connect_veth(
            nic,
            ["10.9.0.1/24", "fd09::1/64"],
            &two,
            ["10.9.0.2/24", "fd09::2/64"],
        );
        let [own, peer, virtual_ip] = [own, peer, virtual_ip].map(|ip| ip.parse().unwrap());
        let machines = [
            KeepalivedMachine::new(one, nic, own, peer, virtual_ip),
            KeepalivedMachine::new(two, "en0", peer, own, virtual_ip),
        ];
        // A machine that is not ready must not take the virtual IP, even after the takeover time.
        wait_for("both machines log that they are not ready", || {
            machines.iter().all(|m| m.non_master_transitions() > 0)
        });
        std::thread::sleep(TAKEOVER_TIME);
        assert_eq!(
            machines.each_ref().map(KeepalivedMachine::holds_virtual_ip),
            [false, false]
        );

        machines[0].set_ready(true);
        wait_for_holders(
            "the ready machine takes the virtual IP",
            &machines,
            |held| held == [true, false],
        );
        machines[1].set_ready(true);
        machines[0].set_ready(false);
        wait_for_holders("the virtual IP fails over", &machines, |held| {
            held == [false, true]
        });
        // The previous holder does not preempt the new one.
        let before = machines[0].non_master_transitions();
        machines[0].set_ready(true);
        wait_for("the first machine logs that it is ready", || {
            machines[0].non_master_transitions() > before
        });
        std::thread::sleep(TAKEOVER_TIME);
        assert_eq!(
            machines.each_ref().map(KeepalivedMachine::holds_virtual_ip),
            [false, true]
        );

        machines[0].set_connected(false);
        wait_for_holders(
            "both partitioned machines hold the virtual IP",
            &machines,
            |held| held == [true, true],
        );
        machines[0].set_connected(true);
        wait_for_holders("one machine releases the virtual IP", &machines, |held| {
            held[0] != held[1]
        });
        // The result is stable.
        std::thread::sleep(TAKEOVER_TIME);
        let held = machines.each_ref().map(KeepalivedMachine::holds_virtual_ip);
        assert!(held[0] != held[1], "{held:?}");
    }
}

#[test]
fn machine_without_peers_holds_virtual_ip_and_sends_no_vrrp() {
    for [own, virtual_ip] in [["10.9.0.1", "10.9.0.100"], ["fd09::1", "fd09::100"]] {
        let [one, other] = std::array::from_fn(|_| NetNamespace::new());
        one.connect_veth(
            "lan",
            ["10.9.0.1/24", "fd09::1/64"],
            &other,
            ["10.9.0.2/24", "fd09::2/64"],
        );
        let heard = "table inet heard {\nchain counted {\ntype filter hook prerouting priority -300\n\
                     meta l4proto 112 counter\n}\n}\n";
        other.load(heard).unwrap();
        let [own, virtual_ip] = [own, virtual_ip].map(|ip| ip.parse().unwrap());
        let machine = KeepalivedMachine::new(one, "lan", own, own, virtual_ip);
        machine.set_ready(true);
        wait_for("the machine takes the virtual IP", || {
            machine.holds_virtual_ip()
        });
        std::thread::sleep(TAKEOVER_TIME);
        let heard = other.nft(&["list", "table", "inet", "heard"], "").unwrap();
        assert!(heard.contains("counter packets 0 "), "{heard}");
        assert!(machine.holds_virtual_ip());
    }
}
