//! `muster bench`: measures the performance of Muster's parts and compares it with the limits of
//! this host.

mod catalog;
mod dispatch;
mod files;
mod scale;
mod transfer;
mod wide_area;

use clap::Subcommand;
use muster_proto::diagnostic::CommandError;

use crate::many_workers;

/// Measure the performance of Muster on this host
#[derive(Subcommand, Debug)]
pub enum Bench {
    /// Measure tasks per second through master, foreman and worker
    Dispatch(dispatch::DispatchArgs),
    /// Measure the time and disk space needed to handle task files
    Files(files::FilesArgs),
    /// Measure registrations and lookups per second of a catalog
    Catalog(catalog::CatalogArgs),
    /// Measure bytes per second between two content stores, also over a simulated bad network
    Transfer(transfer::TransferArgs),
    /// Measure tasks, files, chains and pipelines at a distant site, and compare with the
    /// simulator's prediction
    WideArea(wide_area::WideAreaArgs),
    /// Measure a master and foremen with thousands of workers
    Scale(scale::ScaleArgs),
    /// Run workers for `bench scale`
    #[command(hide = true)]
    Workers(many_workers::WorkersArgs),
}

/// Runs a benchmark and prints the results.
pub fn run(bench: &Bench) -> Result<(), CommandError> {
    match bench {
        Bench::Dispatch(args) => dispatch::run(args),
        Bench::Files(args) => files::run(args),
        Bench::Catalog(args) => catalog::run(args),
        Bench::Transfer(args) => transfer::run(args),
        Bench::Scale(args) => scale::run(args),
        Bench::Workers(args) => many_workers::run_workers(args),
        Bench::WideArea(args) => wide_area::run(args),
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
