//! The options of pools and offered data. They are defined here and not with the commands, because
//! sites store them, and because the agent of `muster site add` parses them at the remote site.

pub mod counted;
pub mod offered_data;
pub mod overlay;
pub mod people;
pub mod pool;
pub mod pool_words;
pub mod site_options;
