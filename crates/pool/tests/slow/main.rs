//! Seeded tests of pools.

mod fitting_jobs;
mod simulated_day;
