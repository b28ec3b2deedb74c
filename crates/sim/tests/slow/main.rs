//! Chaos seeds and large scenarios, which need an optimised build.

#![cfg(test)]

mod absences;
mod accuracy;
mod catalog;
mod chaos;
#[path = "../scenarios/common.rs"]
mod common;
mod control;
mod costs;
mod description;
mod mutants;
mod nights;
mod sharing;
mod shipped;
mod standby;
mod unequal_sites;
mod validation;
mod work;
mod workloads;
