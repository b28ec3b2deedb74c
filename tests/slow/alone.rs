//! Tests that run one at a time, before the other slow tests.
//!
//! Their bounds hold only while their processes get CPU time promptly. For example, the fairness
//! tests count the time that tasks sleep, and on a busy host a task's start takes much of that time.

mod catalog;
mod demo;
mod fairness;
mod hostile;
mod orphans;
mod overtaking;
