//! Installs Muster's daemons (masters, foremen and catalog replicas) and keeps them running.
//!
//! - [`services`] runs a daemon under systemd or cron.
//! - [`cluster`] brings this host's master, foreman and pool to the state that `muster up` asks for.
//! - [`remote_site`] does the same on another host, over ssh.
//! - [`upgrade`] switches all these hosts to a new executable.
//! - [`tunnel`] connects sites and users whose only network access is ssh.
//! - [`joining`], [`replace_keys`] and [`key_spread`] obtain and distribute keys.
//!
//! Operations return the [`step::Step`]s that they have taken. Problems that do not stop an
//! operation are reported at once as [`notice::Notice`]s. The commands print both.
//!
//! # Terms
//!
//! - A *join token* is an invitation with which another host joins a federation.
//! - A *service* is a daemon that systemd or cron keeps running.
//! - The *agent* is the `muster` process that commands such as `muster site add` start over ssh on
//!   a site's login node.

pub mod cluster;
pub mod defaults;
pub mod foreman_dir;
pub mod joining;
pub mod key_spread;
pub mod notice;
pub mod options;
pub mod pool_link;
pub mod pool_site;
pub mod private_file;
pub mod remote_site;
pub mod replace_host;
pub mod replace_keys;
pub mod services;
pub mod step;
pub mod task_protection;
pub mod tunnel;
pub mod upgrade;
pub mod waiting;
