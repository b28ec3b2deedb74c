//! Simulations of small scenarios, which are quick without optimisation.

#![cfg(test)]

mod causes;
#[expect(dead_code, reason = "the slow tests use the rest")]
mod common;
mod files;
mod small;
mod traces;
