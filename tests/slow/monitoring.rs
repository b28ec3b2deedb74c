//! Tests of logs and views.

pub mod logs;
pub mod views;
