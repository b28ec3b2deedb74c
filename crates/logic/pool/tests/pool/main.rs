//! Tests of pools, and of the scripts and listings of batch systems.

mod ec2_lists;
mod job_sizes;
mod kubernetes;
mod limits_of_sites;
mod own_jobs;
mod owned_jobs;
mod prologs;
mod systems;
