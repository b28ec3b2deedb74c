//! Chaos seeds and large scenarios, which need an optimised build.

#![cfg(test)]

mod absences;
mod accuracy;
#[path = "../scenarios/common.rs"]
mod common;
mod costs;
mod description;
mod nights;
mod sharing;
mod shipped;
mod unequal_sites;
mod validation;
mod work;
mod workloads;
