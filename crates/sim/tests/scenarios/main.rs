//! Simulations of small scenarios, which are quick without optimisation.

#![cfg(test)]

mod causes;
mod common;
mod files;
mod nodes;
mod small;
mod traces;
