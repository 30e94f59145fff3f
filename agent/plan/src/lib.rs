//! Pure: what should be on a machine, and what to do next to get there.
//!
//! Nothing here touches a file, a socket, a clock or the environment; see `clippy.toml`.

pub mod action;
pub mod address;
pub mod api_states;
pub mod backup;
pub mod config_change;
pub mod desired;
pub mod digest;
pub mod disks;
pub mod drain;
pub mod etcd_health;
pub mod facts;
pub mod files;
pub mod judge;
pub mod machine_order;
pub mod maintenance_lock;
pub mod membership;
pub mod minors;
pub mod observed;
pub mod order;
pub mod recovery;
pub mod release;
pub mod render;
pub mod renewal;
pub mod reset;
pub mod rollout;
pub mod serving;
pub mod snapshot;
pub mod stable_text;
pub mod stages;
pub mod starts;
pub mod trial;
pub mod until_boot;
pub mod verdict;
pub mod yaml;
