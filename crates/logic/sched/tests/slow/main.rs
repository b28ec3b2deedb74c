//! Randomized tests of the scheduler.

#![cfg(test)]

mod property;
