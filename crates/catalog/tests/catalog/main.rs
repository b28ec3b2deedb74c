//! Tests of the catalog: scripted and random scenarios, hostile messages, and golden files. They
//! use the simulated world of `muster_chaos::catalog`.

mod directory;
mod golden;
mod hostile;
mod replicas;
