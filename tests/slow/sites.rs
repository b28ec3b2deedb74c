//! Tests of setting up and running sites: services, pools, keys and discovery.

pub mod all_nodes;
pub mod campuses;
pub mod discovery;
pub mod distant_site;
pub mod members;
pub mod operators;
pub mod pools;
pub mod service;
pub mod up;
