//! Text formats that the agent shares with other programs and with its own earlier versions.

pub mod api_states;
pub mod audit_log;
pub mod digest;
pub mod list;
pub mod minor_version;
pub mod os_version;
pub mod stable_text;
pub(crate) mod time;
pub mod yaml;
