//! Seeded tests of pools.

mod changing_limits;
mod fitting_jobs;
mod simulated_day;
