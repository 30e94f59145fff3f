use super::*;

fn rx_ring(size: &str) -> NicValues {
    [(NicSetting::Ring("rx".into()), size.into())].into()
}

fn observed_rx_ring(size: &str) -> ObservedNicSettings {
    let state = ObservedNicSetting {
        active: size.into(),
        requested: Some(size.into()),
        group: None,
        maximum: Some(4096),
    };
    [(NicSetting::Ring("rx".into()), state)].into()
}

#[test]
fn only_an_exact_name_selects_a_virtual_interface() {
    let selectors = [
        InterfaceSelector::Name("eno1".into()),
        InterfaceSelector::Name("en*".into()),
        InterfaceSelector::HardwareAddress("52:54:00:12:34:56".into()),
        InterfaceSelector::Driver("igb".into()),
        InterfaceSelector::Driver("ixgbe".into()),
    ];
    let matches = |is_virtual| {
        let interface = EthernetInterface {
            index: 2,
            name: "eno1".into(),
            permanent_address: "52:54:00:12:34:56".into(),
            driver: "igb".into(),
            is_virtual,
        };
        selectors
            .each_ref()
            .map(|selector| interface.is_selected_by(selector))
    };
    assert_eq!(matches(false), [true, true, true, true, false]);
    assert_eq!(matches(true), [true, false, false, false, false]);
}

#[test]
fn ring_is_resized_only_if_it_differs_and_returns_to_its_first_size() {
    let mut originals = OriginalNicValues::default();
    for (configured, current, changes) in [
        (rx_ring("1024"), "256", rx_ring("1024")),
        (rx_ring("1024"), "1024", NicValues::new()),
        (rx_ring("2048"), "1024", rx_ring("2048")),
        (NicValues::new(), "2048", rx_ring("256")),
        (NicValues::new(), "256", NicValues::new()),
        // Another program has resized the ring after the restore.
        (NicValues::new(), "512", NicValues::new()),
    ] {
        let observed = observed_rx_ring(current);
        originals.forget_restored(&observed);
        assert_eq!(originals.plan_changes(&configured, &observed), changes);
    }
}

#[test]
fn refused_ring_size_is_explained() {
    let observed = observed_rx_ring("1024");
    let reason = |size, error| reason_not_in_effect(size, observed.values().next(), error);
    assert_eq!(reason("1024", None), None);
    assert_eq!(
        reason("8192", Some("invalid")).unwrap(),
        "the NIC's maximum is 4096"
    );
    assert_eq!(reason("512", Some("busy")).unwrap(), "busy");
    assert_eq!(
        reason("1000", None).unwrap(),
        "the driver uses 1024 instead"
    );
}
