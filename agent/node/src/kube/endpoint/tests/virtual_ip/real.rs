//! Tests virtual IP failover with a real keepalived. Run them with `just adapters`.

use super::*;

/// Long enough for any takeover to finish: three missed VRRP advertisements take 0.7 s.
const TAKEN: Duration = Duration::from_secs(2);

fn said(what: &str, so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !so() {
        assert!(begun.elapsed() < LATE, "{what}: timed out after {LATE:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Waits until the set of virtual IP holders meets the condition, and returns how long that took.
fn until(what: &str, machines: &[LabMachine; 2], so: impl Fn([bool; 2]) -> bool) -> Duration {
    let begun = Instant::now();
    loop {
        let held = [machines[0].holds(), machines[1].holds()];
        if so(held) {
            let took = begun.elapsed();
            println!("{what}: {} ms", took.as_millis());
            return took;
        }
        if begun.elapsed() > LATE {
            let logs = machines
                .each_ref()
                .map(|m| std::fs::read_to_string(&m.log).unwrap());
            panic!(
                "{what} did not happen within {LATE:?}: held {held:?}\n{}",
                logs.join("---\n")
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn one_ready_machine_holds_it_and_two_holders_become_one_when_they_hear_each_other() {
    for [card, own, peer, shared] in [
        ["lan", "10.9.0.1", "10.9.0.2", "10.9.0.100"],
        ["lan", "fd09::1", "fd09::2", "fd09::100"],
    ] {
        println!("{shared}");
        let [one, two] = std::array::from_fn(|_| Space::new());
        one.plug(
            card,
            ["10.9.0.1/24", "fd09::1/64"],
            &two,
            ["10.9.0.2/24", "fd09::2/64"],
        );
        let [own, peer, shared] = [own, peer, shared].map(|ip| ip.parse().unwrap());
        let machines = [
            LabMachine::new(one, card, own, peer, shared),
            LabMachine::new(two, "en0", peer, own, shared),
        ];
        // A machine that is not ready must not take the virtual IP, even after the takeover time.
        said("both machines log that they are not ready", || {
            machines.iter().all(|m| m.stood_back() > 0)
        });
        std::thread::sleep(TAKEN);
        assert_eq!(machines.each_ref().map(LabMachine::holds), [false, false]);

        machines[0].is_ready(true);
        until("the ready machine takes the virtual IP", &machines, |held| {
            held == [true, false]
        });
        machines[1].is_ready(true);
        machines[0].is_ready(false);
        until("the virtual IP fails over", &machines, |held| held == [false, true]);
        // The previous holder does not preempt the new one.
        let before = machines[0].stood_back();
        machines[0].is_ready(true);
        said("the first machine logs that it is ready", || machines[0].stood_back() > before);
        std::thread::sleep(TAKEN);
        assert_eq!(machines.each_ref().map(LabMachine::holds), [false, true]);

        machines[0].hears(false);
        until("both partitioned machines hold the virtual IP", &machines, |held| {
            held == [true, true]
        });
        machines[0].hears(true);
        until("one machine releases the virtual IP", &machines, |held| held[0] != held[1]);
        // The result is stable.
        std::thread::sleep(TAKEN);
        let held = machines.each_ref().map(LabMachine::holds);
        assert!(held[0] != held[1], "{held:?}");
    }
}

#[test]
fn who_knows_no_other_disturbs_nobody() {
    for [own, shared] in [["10.9.0.1", "10.9.0.100"], ["fd09::1", "fd09::100"]] {
        let [one, other] = std::array::from_fn(|_| Space::new());
        one.plug(
            "lan",
            ["10.9.0.1/24", "fd09::1/64"],
            &other,
            ["10.9.0.2/24", "fd09::2/64"],
        );
        let heard = "table inet heard {\nchain counted {\ntype filter hook prerouting priority -300\n\
                     meta l4proto 112 counter\n}\n}\n";
        other.load(heard).unwrap();
        let [own, shared] = [own, shared].map(|ip| ip.parse().unwrap());
        let machine = LabMachine::new(one, "lan", own, own, shared);
        machine.is_ready(true);
        said("the machine takes the virtual IP", || machine.holds());
        std::thread::sleep(TAKEN);
        let heard = other.nft(&["list", "table", "inet", "heard"], "").unwrap();
        assert!(heard.contains("counter packets 0 "), "{heard}");
        assert!(machine.holds());
    }
}
