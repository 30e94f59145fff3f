//! Parses the firmware's boot menu, and chooses the positions of machined's entries.

use super::LABEL;

/// Device path nodes that only network boot entries have.
const NETWORK_PATH_NODES: [&str; 5] = ["MAC(", "IPv4(", "IPv6(", "Uri(", "BBS(Network"];

/// Words in the names of network boot entries. Some firmware, such as Dell's, gives those entries
/// only a vendor-specific device path.
const NETWORK_WORDS: [&str; 10] = [
    "pxe", "pxev4", "pxev6", "http", "ipv4", "ipv6", "nic", "lan", "network", "ethernet",
];

struct Entry {
    number: String,
    is_active: bool,
    name: String,
    path: String,
}

impl Entry {
    /// Parses a line of the form `Boot0003* machined`, followed by a tab and the device path.
    fn parse(line: &str) -> Option<Self> {
        let (number, rest) = line.strip_prefix("Boot")?.split_at_checked(4)?;
        let (name, path) = rest.split_once('\t').unwrap_or((rest, ""));
        number.bytes().all(|b| b.is_ascii_hexdigit()).then(|| Self {
            number: number.to_owned(),
            is_active: name.starts_with('*'),
            name: name.trim_start_matches('*').trim().to_owned(),
            path: path.to_owned(),
        })
    }

    fn is_own(&self) -> bool {
        self.name == LABEL
    }

    fn boots_other_os(&self) -> bool {
        self.is_active && !self.is_own() && self.path.contains("HD(")
    }

    /// An entry with a partition in its path is an installed OS, even on an iSCSI disk.
    fn is_network_boot(&self) -> bool {
        let name = self.name.to_ascii_lowercase();
        let mut words = name.split(|c: char| !c.is_ascii_alphanumeric());
        let has_node = |node: &str| self.path.contains(node);
        !has_node("HD(")
            && (NETWORK_PATH_NODES.into_iter().any(has_node)
                || words.any(|word| NETWORK_WORDS.contains(&word)))
    }
}

/// The boot entries and their order.
pub(super) struct BootMenu {
    entries: Vec<Entry>,
    order: Vec<String>,
}

impl BootMenu {
    /// Parses the output of `efibootmgr`.
    pub(super) fn parse(output: &str) -> Self {
        let order = output
            .lines()
            .filter_map(|line| line.strip_prefix("BootOrder:"));
        let order = order.flat_map(|numbers| numbers.trim().split(','));
        Self {
            entries: output.lines().filter_map(Entry::parse).collect(),
            order: order.map(str::to_owned).collect(),
        }
    }

    /// Returns the numbers of machined's entries, including those that are not in the boot order.
    pub(super) fn own_entries(&self) -> Vec<String> {
        let own = self.entries.iter().filter(|entry| entry.is_own());
        own.map(|entry| entry.number.clone()).collect()
    }

    /// Leaves out numbers that have no entry, because `efibootmgr` refuses an order with those.
    fn ordered_entries(&self) -> impl Iterator<Item = &Entry> {
        let find = |number: &String| self.entries.iter().find(|entry| entry.number == *number);
        self.order.iter().filter_map(find)
    }

    /// Returns machined's first entry, unless the firmware tries that entry first anyway.
    pub(super) fn own_entry_behind_others(&self) -> Option<&str> {
        let active = self.ordered_entries().filter(|entry| entry.is_active);
        let (index, entry) = active.enumerate().find(|(_, entry)| entry.is_own())?;
        (index > 0).then_some(entry.number.as_str())
    }

    /// Returns the boot order in which the `new` entries take the positions of machined's entries.
    /// If machined has none, the new entries follow the leading network entries: hosting providers
    /// start their rescue systems through network boot. They never follow another installed OS.
    pub(super) fn order_with(&self, new: &[String]) -> Vec<String> {
        let mut insert_at = self
            .ordered_entries()
            .take_while(|entry| entry.is_network_boot() || !entry.is_active)
            .count();
        let (mut order, mut new) = (Vec::new(), new.iter().cloned());
        for entry in self.ordered_entries() {
            if entry.is_own() {
                order.extend(new.next());
                insert_at = order.len();
            } else {
                if entry.boots_other_os() && self.ordered_entries().any(Entry::is_own) {
                    order.extend(new.by_ref());
                }
                order.push(entry.number.clone());
            }
        }
        order.splice(insert_at..insert_at, new);
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn menu(order: &str) -> BootMenu {
        BootMenu::parse(&format!(
            "BootCurrent: 0001\nBootNext: 0002\nBootOrder: {order}\n\
             Boot0001* UEFI: Intel I210\tPciRoot(0x0)/Pci(0x1c,0x0)/MAC(020000000001,0)\n\
             Boot0002* NIC in Slot 1 Port 1\tVenHw(00000000-0000-0000-0000-000000000001)\n\
             Boot0003* UEFI Panasonic DVD-ROM\tPciRoot(0x0)/Sata(1,65535,0)\n\
             Boot0004* debian\tMAC(020000000001,0)/iSCSI(target)/HD(1,GPT,…)\n\
             Boot0005  Shell\tFvFile(…)\n\
             Boot000A* machined\tHD(1,GPT,…)\n\
             Boot000B  machined\tHD(1,GPT,…)\n\
             Boot000C* machined old\tHD(1,GPT,…)\n"
        ))
    }

    fn order(before: &str, new: &[&str]) -> String {
        let new: Vec<String> = new.iter().map(|&number| number.to_owned()).collect();
        menu(before).order_with(&new).join(",")
    }

    #[test]
    fn finds_only_efi_boot_entries_named_machined() {
        assert_eq!(menu("0001").own_entries(), ["000A", "000B"]);
    }

    #[test]
    fn new_entries_follow_the_leading_network_entries() {
        for (before, after) in [
            ("0001,0002,0004", "0001,0002,X,Y,0004"),
            ("0005,0099,0001,0003", "0005,0001,X,Y,0003"),
            ("0003,0001", "X,Y,0003,0001"),
            ("0004,0001", "X,Y,0004,0001"),
            ("", "X,Y"),
        ] {
            assert_eq!(order(before, &["X", "Y"]), after, "{before}");
        }
    }

    #[test]
    fn replaced_entries_keep_their_positions() {
        assert_eq!(order("0003,000A,0001,000B", &["X", "Y"]), "0003,X,0001,Y");
        assert_eq!(order("0003,000A,0001", &["X", "Y"]), "0003,X,Y,0001");
        assert_eq!(order("0001,000B,000A", &["X"]), "0001,X");
    }

    #[test]
    fn leftover_entry_does_not_put_the_disks_behind_another_os() {
        assert_eq!(order("0001,0004,000A", &["X", "Y"]), "0001,X,Y,0004");
        assert_eq!(order("000A,0004,000B", &["X", "Y"]), "X,Y,0004");
    }

    #[test]
    fn next_boot_is_redirected_only_if_another_entry_comes_first() {
        assert_eq!(menu("0001,000A").own_entry_behind_others(), Some("000A"));
        assert_eq!(menu("0005,000A,0001").own_entry_behind_others(), None);
        assert_eq!(menu("0001").own_entry_behind_others(), None);
    }
}
