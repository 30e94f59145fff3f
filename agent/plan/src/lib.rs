//! The planner: computes the desired state of a machine, and the next actions that lead to that
//! state.
//!
//! The main entry points:
//! - [`desired`] derives files, units, certificates and cluster objects from the config and the
//!   host facts, using [`render`].
//! - [`stages`] compares the desired state with an [`observed`] state, and returns a [`verdict`]
//!   for each stage, with the [`action`]s to run.
//! - [`rollout`] decides the next step of a cluster-wide upgrade.
//!
//! The crate is pure: it does no I/O and reads neither the clock nor the environment, so the same
//! inputs always give the same plan. `clippy.toml` enforces this.

pub mod action;
pub mod address;
pub mod api_states;
pub mod backup;
pub mod boot_entries;
pub mod config_change;
pub mod desired;
pub mod digest;
pub mod disks;
pub mod drain;
pub mod encryption;
pub mod etcd_health;
pub mod etcd_operation;
pub mod ethernet;
pub mod extensions;
pub mod extra_settings;
pub mod facts;
pub mod files;
pub mod key_rotation;
pub mod layout;
pub mod machine_operation;
pub mod maintenance_lock;
pub mod membership;
pub mod minor_versions;
pub mod mirror;
pub mod observed;
pub mod pod_placement;
pub mod recovery;
pub mod reinstall;
pub mod release;
pub mod render;
pub mod reset;
pub mod retired_ca;
pub mod rollout;
pub mod serving;
pub mod snapshot;
pub mod stable_text;
pub mod stages;
pub mod trial;
pub mod trial_rules;
pub mod until_boot;
pub mod verdict;
pub mod yaml;
